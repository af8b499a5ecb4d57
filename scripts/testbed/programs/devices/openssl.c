/* A device with OpenSSL. */
#include <openssl/err.h>
#include <openssl/ssl.h>

#include "device.h"

static SSL_CTX *context;
static SSL *connection;
static SSL_SESSION *session;

static void check(bool is_ok) {
    if (is_ok) return;
    const char *reason = ERR_reason_error_string(ERR_get_error());
    fail("%s", reason ? reason : "closed");
}

static const char *tls_start(void) {
    /* The first context loads the algorithms, which takes longer than a handshake. */
    SSL_CTX_free(SSL_CTX_new(TLS_client_method()));
    return OpenSSL_version(OPENSSL_VERSION_STRING);
}

static void set_suites(void) {
    char *names[WORDS_MAX], old[TEXT_BYTES_MAX] = "", new[TEXT_BYTES_MAX] = "";
    if (!list("suites", names)) return;
    for (char **name = names; *name; name++) append(strstr(*name, "_WITH_") ? old : new, ":%s", OPENSSL_cipher_name(*name));
    if (*old) check(SSL_CTX_set_cipher_list(context, old + 1));
    check(SSL_CTX_set_ciphersuites(context, *new ? new + 1 : ""));
}

static void set_groups(void) {
    char *names[WORDS_MAX], text[TEXT_BYTES_MAX] = "";
    if (!list("groups", names)) return;
    for (char **name = names; *name; name++) append(text, ":%s", *name);
    check(SSL_CTX_set1_groups_list(context, text + 1));
}

static void set_hashes(void) {
    char *names[WORDS_MAX], text[TEXT_BYTES_MAX] = "";
    if (!list("hashes", names)) return;
    for (char **name = names; *name; name++) {
        append(text, ":ECDSA+%s:RSA+%s", *name, *name);
        if (strcmp(*name, "SHA1")) append(text, ":RSA-PSS+%s", *name);
    }
    check(SSL_CTX_set1_sigalgs_list(context, text + 1));
}

static void set_alpn(void) {
    char *names[WORDS_MAX], text[TEXT_BYTES_MAX] = "";
    if (!list("alpn", names)) return;
    for (char **name = names; *name; name++) append(text, "%c%s", (int)strlen(*name), *name);
    check(SSL_CTX_set_alpn_protos(context, (unsigned char *)text, strlen(text)) == 0);
}

static void tls_configure(void) {
    context = SSL_CTX_new(TLS_client_method());
    /* Otherwise it would drop old versions, SHA-1 and short keys, although the request asks for them. */
    if (setting("version_max") || setting("hashes") || setting("cert")) SSL_CTX_set_security_level(context, 0);
    SSL_CTX_set_verify(context, SSL_VERIFY_PEER, NULL);
    check(SSL_CTX_load_verify_file(context, setting("ca")));
    if (setting("version_max")) {
        check(SSL_CTX_set_min_proto_version(context, number("version_min")));
        check(SSL_CTX_set_max_proto_version(context, number("version_max")));
    }
    set_suites();
    set_groups();
    set_hashes();
    set_alpn();
    if (setting("fragment")) check(SSL_CTX_set_tlsext_max_fragment_length(context, fragment_code()));
    if (setting_is("resume", "id")) SSL_CTX_set_options(context, SSL_OP_NO_TICKET);
    if (setting("cert")) {
        check(SSL_CTX_use_certificate_chain_file(context, setting("cert")));
        check(SSL_CTX_use_PrivateKey_file(context, setting("key"), SSL_FILETYPE_PEM));
    }
}

static void tls_handshake(int socket) {
    connection = SSL_new(context);
    SSL_set_fd(connection, socket);
    if (setting("sni")) check(SSL_set_tlsext_host_name(connection, setting("sni")));
    if (session) check(SSL_set_session(connection, session));
    check(SSL_connect(connection) == 1);
}

static size_t tls_write(const unsigned char *data, size_t size) {
    check(SSL_write_ex(connection, data, size, &size));
    return size;
}

static size_t tls_read(unsigned char *data, size_t size) {
    check(SSL_read_ex(connection, data, size, &size));
    return size;
}

static void tls_keep_session(void) { session = SSL_get1_session(connection); }

static void tls_close(void) { SSL_shutdown(connection); }
