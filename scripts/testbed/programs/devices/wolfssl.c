/* A device with wolfSSL. */
#include <wolfssl/options.h>
/* After the options of the build. */
#include <wolfssl/ssl.h>

#include "device.h"

static WOLFSSL_CTX *context;
static WOLFSSL *connection;
static WOLFSSL_SESSION *session;

static void check(int result, const char *what) {
    if (result != WOLFSSL_SUCCESS) fail("%s: %d", what, result);
}

static size_t check_progress(int result) {
    if (result > 0) return result;
    int error = wolfSSL_get_error(connection, result);
    fail("%d %s", error, wolfSSL_ERR_reason_error_string(error));
}

static const char *tls_start(void) {
    wolfSSL_Init();
    return wolfSSL_lib_version();
}

static void set_suites(void) {
    char *names[WORDS_MAX], text[TEXT_BYTES_MAX] = "";
    if (!list("suites", names)) return;
    for (char **name = names; *name; name++) append(text, ":%s", *name);
    check(wolfSSL_CTX_set_cipher_list(context, text + 1), "suites");
}

static void set_hashes(void) {
    char *names[WORDS_MAX], text[TEXT_BYTES_MAX] = "";
    if (!list("hashes", names)) return;
    for (char **name = names; *name; name++) {
        append(text, ":ECDSA+%s:RSA+%s", *name, *name);
        if (strcmp(*name, "SHA1")) append(text, ":RSA-PSS+%s", *name);
    }
    check(wolfSSL_CTX_set1_sigalgs_list(context, text + 1), "hashes");
}

static void tls_configure(void) {
    context = wolfSSL_CTX_new(wolfSSLv23_client_method());
    wolfSSL_CTX_set_verify(context, WOLFSSL_VERIFY_PEER, NULL);
    check(wolfSSL_CTX_load_verify_locations(context, setting("ca"), NULL), "CA");
    if (setting("version_max")) {
        check(wolfSSL_CTX_set_min_proto_version(context, number("version_min")), "lowest version");
        check(wolfSSL_CTX_set_max_proto_version(context, number("version_max")), "highest version");
    }
    set_suites();
    set_hashes();
    uint16_t groups[WORDS_MAX];
    codes("group_codes", groups);
    for (uint16_t *group = groups; *group; group++) check(wolfSSL_CTX_UseSupportedCurve(context, *group), "group");
    if (setting("fragment")) check(wolfSSL_CTX_UseMaxFragment(context, fragment_code()), "fragment");
    if (setting("sni")) check(wolfSSL_CTX_UseSNI(context, WOLFSSL_SNI_HOST_NAME, setting("sni"), strlen(setting("sni"))), "SNI");
    if (setting_is("resume", "ticket")) check(wolfSSL_CTX_UseSessionTicket(context), "tickets");
    if (setting("cert")) {
        check(wolfSSL_CTX_use_certificate_chain_file(context, setting("cert")), "certificate");
        check(wolfSSL_CTX_use_PrivateKey_file(context, setting("key"), WOLFSSL_FILETYPE_PEM), "key");
    }
}

/* Otherwise it sends a share of P-256 even if that is none of its groups, which is illegal. */
static void set_key_share(void) {
    uint16_t groups[WORDS_MAX];
    codes("group_codes", groups);
    if (setting("version_max") && number("version_max") < TLS1_3_VERSION) return;
    for (uint16_t *group = groups; *group; group++) {
        if (*group == WOLFSSL_ECC_SECP256K1 || *group == WOLFSSL_ECC_BRAINPOOLP256R1) continue;
        check(wolfSSL_UseKeyShare(connection, *group), "key share");
        return;
    }
}

static void tls_handshake(int socket) {
    connection = wolfSSL_new(context);
    wolfSSL_set_fd(connection, socket);
    set_key_share();
    char *alpn = (char *)setting("alpn");
    if (alpn) check(wolfSSL_UseALPN(connection, alpn, strlen(alpn), WOLFSSL_ALPN_CONTINUE_ON_MISMATCH), "ALPN");
    /* If it cannot use the session, it makes a full handshake. */
    if (session) wolfSSL_set_session(connection, session);
    check_progress(wolfSSL_connect(connection));
}

static size_t tls_write(const unsigned char *data, size_t size) { return check_progress(wolfSSL_write(connection, data, size)); }

static size_t tls_read(unsigned char *data, size_t size) { return check_progress(wolfSSL_read(connection, data, size)); }

static void tls_keep_session(void) { session = wolfSSL_get1_session(connection); }

static void tls_close(void) { wolfSSL_shutdown(connection); }
