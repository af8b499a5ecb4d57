/* A device with GnuTLS. */
#include <gnutls/gnutls.h>

#include "device.h"

static gnutls_certificate_credentials_t credentials;
static gnutls_priority_t priority;
static gnutls_session_t connection;
static gnutls_datum_t session;

static int check(int result) {
    if (result < 0) fail("%s", gnutls_strerror(result));
    return result;
}

static const char *tls_start(void) { return gnutls_check_version(NULL); }

/* GnuTLS has no list of suites. It offers each combination of these key exchanges, ciphers and MACs. */
static void append_suites(char *text) {
    uint16_t suites[WORDS_MAX];
    if (!codes("suite_codes", suites)) return;
    append(text, ":-KX-ALL:-CIPHER-ALL:-MAC-ALL");
    for (uint16_t *suite = suites; *suite; suite++) {
        unsigned char code[2];
        gnutls_kx_algorithm_t exchange;
        gnutls_cipher_algorithm_t cipher;
        gnutls_mac_algorithm_t mac;
        for (size_t index = 0; gnutls_cipher_suite_info(index, code, &exchange, &cipher, &mac, NULL); index++) {
            if ((code[0] << 8 | code[1]) != *suite) continue;
            if (exchange != GNUTLS_KX_UNKNOWN) append(text, ":+%s", gnutls_kx_get_name(exchange));
            append(text, ":+%s:+%s", gnutls_cipher_get_name(cipher), gnutls_mac_get_name(mac));
        }
    }
}

static void append_hashes(char *text) {
    char *names[WORDS_MAX];
    if (!list("hashes", names)) return;
    append(text, ":-SIGN-ALL");
    for (char **name = names; *name; name++) {
        append(text, ":+SIGN-ECDSA-%s:+SIGN-RSA-%s", *name, *name);
        if (!strcmp(*name, "SHA1")) continue;
        const char *bits = strcmp(*name, "SHA512") ? *name + strlen("SHA") : "521";
        append(text, ":+SIGN-RSA-PSS-RSAE-%s:+SIGN-ECDSA-SECP%sR1-%s", *name, bits, *name);
    }
}

static void tls_configure(void) {
    char text[TEXT_BYTES_MAX] = "NORMAL", *groups[WORDS_MAX];
    if (setting("version_max")) {
        append(text, ":-VERS-ALL");
        for (int version = number("version_max"); version >= number("version_min"); version--) {
            append(text, ":+VERS-TLS1.%d", version - 0x0301);
        }
    }
    append_suites(text);
    append_hashes(text);
    if (list("groups", groups)) append(text, ":-GROUP-ALL");
    for (char **group = groups; *group; group++) append(text, ":+GROUP-%s", *group);
    if (setting_is("groups", "")) append(text, ":%%NO_EXTENSIONS");
    if (setting_is("resume", "id")) append(text, ":%%NO_TICKETS");
    check(gnutls_priority_init(&priority, text, NULL));

    check(gnutls_certificate_allocate_credentials(&credentials));
    check(gnutls_certificate_set_x509_trust_file(credentials, setting("ca"), GNUTLS_X509_FMT_PEM));
    if (setting("cert")) check(gnutls_certificate_set_x509_key_file(credentials, setting("cert"), setting("key"), GNUTLS_X509_FMT_PEM));
}

static void set_alpn(void) {
    char *names[WORDS_MAX];
    gnutls_datum_t protocols[WORDS_MAX];
    int count = list("alpn", names);
    for (int index = 0; index < count; index++) protocols[index] = (gnutls_datum_t){(unsigned char *)names[index], strlen(names[index])};
    if (count) check(gnutls_alpn_set_protocols(connection, protocols, count, 0));
}

static void tls_handshake(int socket) {
    check(gnutls_init(&connection, GNUTLS_CLIENT));
    check(gnutls_priority_set(connection, priority));
    check(gnutls_credentials_set(connection, GNUTLS_CRD_CERTIFICATE, credentials));
    gnutls_session_set_verify_cert(connection, NULL, 0);
    gnutls_transport_set_int(connection, socket);
    set_alpn();
    if (setting("sni")) check(gnutls_server_name_set(connection, GNUTLS_NAME_DNS, setting("sni"), strlen(setting("sni"))));
    if (setting("fragment")) check(gnutls_record_set_max_size(connection, number("fragment")));
    if (session.size) check(gnutls_session_set_data(connection, session.data, session.size));
    int result;
    do result = gnutls_handshake(connection);
    while (result < 0 && !gnutls_error_is_fatal(result));
    check(result);
}

static size_t tls_write(const unsigned char *data, size_t size) { return check(gnutls_record_send(connection, data, size)); }

static size_t tls_read(unsigned char *data, size_t size) {
    int result = gnutls_record_recv(connection, data, size);
    if (result == 0) fail("closed");
    /* It has read a ticket. */
    return result == GNUTLS_E_AGAIN ? 0 : check(result);
}

static void tls_keep_session(void) {
    /* Without a ticket of TLS 1.3, it would wait for one. */
    bool has_ticket = gnutls_session_get_flags(connection) & GNUTLS_SFLAGS_SESSION_TICKET;
    if (has_ticket || gnutls_protocol_get_version(connection) != GNUTLS_TLS1_3) check(gnutls_session_get_data2(connection, &session));
}

static void tls_close(void) { gnutls_bye(connection, GNUTLS_SHUT_WR); }
