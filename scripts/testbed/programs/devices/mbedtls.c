/* A device with Mbed TLS 2.28, 3.6 or 4. */
#include <mbedtls/version.h>

#include <mbedtls/error.h>
#include <mbedtls/net_sockets.h>
#include <mbedtls/ssl.h>
#include <sys/random.h>

#include "device.h"

static mbedtls_ssl_config config;
static mbedtls_ssl_context connection;
static mbedtls_net_context network;
static mbedtls_ssl_session session;
static bool has_session;

static int check(int result) {
    if (result >= 0) return result;
    char text[200];
    mbedtls_strerror(result, text, sizeof text);
    fail("-0x%04x %s", -result, text);
}

#if MBEDTLS_VERSION_MAJOR < 4
static int fill_randomly(void *unused, unsigned char *data, size_t size) { return getrandom(data, size, 0) == (ssize_t)size ? 0 : -1; }
#endif

static const char *tls_start(void) { return MBEDTLS_VERSION_STRING; }

#if MBEDTLS_VERSION_MAJOR == 2

static void configure_release(void) {
    static mbedtls_ecp_group_id curves[WORDS_MAX];
    static int hashes[WORDS_MAX];
    uint16_t groups[WORDS_MAX];
    char *names[WORDS_MAX];
    if (setting("version_max")) {
        mbedtls_ssl_conf_min_version(&config, 3, number("version_min") & 0xff);
        mbedtls_ssl_conf_max_version(&config, 3, number("version_max") & 0xff);
    }
    if (codes("group_codes", groups)) mbedtls_ssl_conf_curves(&config, curves);
    for (int index = 0; groups[index]; index++) curves[index] = mbedtls_ecp_curve_info_from_tls_id(groups[index])->grp_id;
    if (list("hashes", names)) mbedtls_ssl_conf_sig_hashes(&config, hashes);
    for (int index = 0; names[index]; index++) hashes[index] = mbedtls_md_get_type(mbedtls_md_info_from_string(names[index]));
}

#else

static void configure_release(void) {
    static uint16_t groups[WORDS_MAX], schemes[WORDS_MAX];
    uint16_t hashes[WORDS_MAX], *scheme = schemes;
    check(psa_crypto_init());
    if (setting("version_max")) {
        mbedtls_ssl_conf_min_tls_version(&config, number("version_min"));
        mbedtls_ssl_conf_max_tls_version(&config, number("version_max"));
    }
    if (codes("group_codes", groups)) mbedtls_ssl_conf_groups(&config, groups);
    if (codes("hash_codes", hashes)) mbedtls_ssl_conf_sig_algs(&config, schemes);
    for (uint16_t *hash = hashes; *hash; hash++) {
        *scheme++ = *hash << 8 | MBEDTLS_SSL_SIG_ECDSA;
        if (*hash >= MBEDTLS_SSL_HASH_SHA256) *scheme++ = MBEDTLS_TLS1_3_SIG_RSA_PSS_RSAE_SHA256 + *hash - MBEDTLS_SSL_HASH_SHA256;
        *scheme++ = *hash << 8 | MBEDTLS_SSL_SIG_RSA;
    }
#if MBEDTLS_VERSION_MAJOR == 3
    if (setting_is("resume", "ticket")) mbedtls_ssl_conf_tls13_enable_signal_new_session_tickets(&config, 1);
#endif
}

#endif

static void set_certificate(void) {
    static mbedtls_x509_crt chain;
    static mbedtls_pk_context key;
    /* A positive result is the number of certificates that it has left out. */
    if (check(mbedtls_x509_crt_parse_file(&chain, setting("cert")))) fail("cannot parse a certificate");
#if MBEDTLS_VERSION_MAJOR == 3
    check(mbedtls_pk_parse_keyfile(&key, setting("key"), NULL, fill_randomly, NULL));
#else
    check(mbedtls_pk_parse_keyfile(&key, setting("key"), NULL));
#endif
    check(mbedtls_ssl_conf_own_cert(&config, &chain, &key));
}

static void tls_configure(void) {
    static mbedtls_x509_crt authority;
    static int suites[WORDS_MAX];
    static char *protocols[WORDS_MAX];
    uint16_t suite_codes[WORDS_MAX];
    mbedtls_ssl_config_init(&config);
    check(mbedtls_ssl_config_defaults(&config, MBEDTLS_SSL_IS_CLIENT, MBEDTLS_SSL_TRANSPORT_STREAM, MBEDTLS_SSL_PRESET_DEFAULT));
#if MBEDTLS_VERSION_MAJOR < 4
    mbedtls_ssl_conf_rng(&config, fill_randomly, NULL);
#endif
    configure_release();
    check(mbedtls_x509_crt_parse_file(&authority, setting("ca")));
    mbedtls_ssl_conf_ca_chain(&config, &authority, NULL);
    if (codes("suite_codes", suite_codes)) mbedtls_ssl_conf_ciphersuites(&config, suites);
    for (int index = 0; suite_codes[index]; index++) suites[index] = suite_codes[index];
    if (list("alpn", protocols)) check(mbedtls_ssl_conf_alpn_protocols(&config, (const char **)protocols));
    if (setting("fragment")) check(mbedtls_ssl_conf_max_frag_len(&config, fragment_code()));
    if (setting_is("resume", "id")) mbedtls_ssl_conf_session_tickets(&config, MBEDTLS_SSL_SESSION_TICKETS_DISABLED);
    if (setting("cert")) set_certificate();
}

static void tls_handshake(int socket) {
    network.fd = socket;
    mbedtls_ssl_init(&connection);
    check(mbedtls_ssl_setup(&connection, &config));
    check(mbedtls_ssl_set_hostname(&connection, setting("sni")));
    mbedtls_ssl_set_bio(&connection, &network, mbedtls_net_send, mbedtls_net_recv, NULL);
    if (has_session) check(mbedtls_ssl_set_session(&connection, &session));
    has_session = false;
    check(mbedtls_ssl_handshake(&connection));
}

static size_t tls_write(const unsigned char *data, size_t size) { return check(mbedtls_ssl_write(&connection, data, size)); }

static void export_session(void) {
    mbedtls_ssl_session_init(&session);
    has_session = mbedtls_ssl_get_session(&connection, &session) == 0;
}

static size_t tls_read(unsigned char *data, size_t size) {
    int result = mbedtls_ssl_read(&connection, data, size);
    if (result == 0) fail("closed");
#if MBEDTLS_VERSION_MAJOR > 2
    if (result == MBEDTLS_ERR_SSL_RECEIVED_NEW_SESSION_TICKET) {
        if (setting("resume")) export_session();
        return 0;
    }
#endif
    return result == MBEDTLS_ERR_SSL_WANT_READ ? 0 : check(result);
}

/* A session of TLS 1.3 comes with its ticket. */
static void tls_keep_session(void) {
    if (strcmp(mbedtls_ssl_get_version(&connection), "TLSv1.3")) export_session();
}

static void tls_close(void) { mbedtls_ssl_close_notify(&connection); }
