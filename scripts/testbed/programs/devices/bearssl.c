/* A device with BearSSL. With `fragment`, its buffers really are that small. */
#define _GNU_SOURCE
#include <bearssl/bearssl.h>
#include <dlfcn.h>

#include "device.h"

#define CERTIFICATES_MAX 4
/* What a record adds to its plaintext. */
#define INPUT_OVERHEAD_BYTES (BR_SSL_BUFSIZE_INPUT - 16384)
#define OUTPUT_OVERHEAD_BYTES (BR_SSL_BUFSIZE_OUTPUT - 16384)

static br_ssl_client_context client;
static br_sslio_context stream;
static int descriptor;
static bool has_session;

static size_t check(int result) {
    if (result < 0) fail("error %d", br_ssl_engine_last_error(&client.eng));
    return result;
}

/* The library does not know its version. The name of its file ends with it, as in libbearssl.so.0.6. */
static const char *tls_start(void) {
    Dl_info library;
    dladdr(br_ec_get_default(), &library);
    const char *suffix = strstr(realpath(library.dli_fname, NULL), ".so.");
    return suffix ? suffix + strlen(".so.") : "unknown";
}

static void collect(void *target, const void *data, size_t size) {
    br_x509_certificate *bytes = target;
    bytes->data = realloc(bytes->data, bytes->data_len + size);
    memcpy(bytes->data + bytes->data_len, data, size);
    bytes->data_len += size;
}

/* Decodes the sections of a PEM file, and returns their number. */
static size_t read_pem(const char *path, br_x509_certificate *sections) {
    br_pem_decoder_context decoder;
    br_pem_decoder_init(&decoder);
    FILE *file = fopen(path, "r");
    if (!file) fail("cannot open %s", path);
    size_t count = 0;
    for (char byte; count < CERTIFICATES_MAX && fread(&byte, 1, 1, file);) {
        br_pem_decoder_push(&decoder, &byte, 1);
        int event = br_pem_decoder_event(&decoder);
        if (event == BR_PEM_BEGIN_OBJ) br_pem_decoder_setdest(&decoder, collect, &sections[count]);
        if (event == BR_PEM_END_OBJ) count++;
    }
    return count;
}

static const br_x509_trust_anchor *read_anchor(void) {
    static br_x509_certificate sections[CERTIFICATES_MAX], name;
    static br_x509_decoder_context decoder;
    static br_x509_trust_anchor anchor;
    read_pem(setting("ca"), sections);
    br_x509_decoder_init(&decoder, collect, &name);
    br_x509_decoder_push(&decoder, sections[0].data, sections[0].data_len);
    if (!br_x509_decoder_get_pkey(&decoder)) fail("cannot decode the CA");
    anchor = (br_x509_trust_anchor){{name.data, name.data_len}, BR_X509_TA_CA, *br_x509_decoder_get_pkey(&decoder)};
    return &anchor;
}

static void set_certificate(void) {
    static br_x509_certificate chain[CERTIFICATES_MAX], key[CERTIFICATES_MAX];
    static br_skey_decoder_context decoder;
    size_t count = read_pem(setting("cert"), chain);
    read_pem(setting("key"), key);
    br_skey_decoder_init(&decoder);
    br_skey_decoder_push(&decoder, key[0].data, key[0].data_len);
    const br_rsa_private_key *rsa = br_skey_decoder_get_rsa(&decoder);
    const br_ec_private_key *ec = br_skey_decoder_get_ec(&decoder);
    if (rsa) {
        br_ssl_client_set_single_rsa(&client, chain, count, rsa, br_rsa_pkcs1_sign_get_default());
    } else if (ec) {
        br_ssl_client_set_single_ec(&client, chain, count, ec, BR_KEYTYPE_SIGN, 0, br_ec_get_default(), br_ecdsa_sign_asn1_get_default());
    } else {
        fail("cannot decode the key");
    }
}

static void set_groups(void) {
    static br_ec_impl curves;
    uint16_t groups[WORDS_MAX];
    if (!codes("group_codes", groups)) return;
    curves = *br_ec_get_default();
    curves.supported_curves = 0;
    for (uint16_t *group = groups; *group; group++) curves.supported_curves |= 1u << *group;
    br_ssl_engine_set_ec(&client.eng, &curves);
}

static void set_hashes(void) {
    uint16_t hashes[WORDS_MAX];
    if (!codes("hash_codes", hashes)) return;
    unsigned wanted = 0;
    for (uint16_t *hash = hashes; *hash; hash++) wanted |= 1u << *hash;
    for (int hash = br_md5_ID; hash <= br_sha512_ID; hash++) {
        if (!(wanted >> hash & 1)) br_ssl_engine_set_hash(&client.eng, hash, NULL);
    }
}

static void tls_configure(void) {
    static br_x509_minimal_context verifier;
    static char *protocols[WORDS_MAX];
    uint16_t suites[WORDS_MAX];
    br_ssl_client_init_full(&client, &verifier, read_anchor(), 1);
    /* It derives max_fragment_length from these sizes. */
    size_t plaintext = setting("fragment") ? number("fragment") : 16384;
    size_t input = plaintext + INPUT_OVERHEAD_BYTES, output = plaintext + OUTPUT_OVERHEAD_BYTES;
    br_ssl_engine_set_buffers_bidi(&client.eng, malloc(input), input, malloc(output), output);
    if (setting("version_max")) br_ssl_engine_set_versions(&client.eng, number("version_min"), number("version_max"));
    int suite_count = codes("suite_codes", suites);
    if (suite_count) br_ssl_engine_set_suites(&client.eng, suites, suite_count);
    set_groups();
    set_hashes();
    br_ssl_engine_set_protocol_names(&client.eng, (const char **)protocols, list("alpn", protocols));
    if (setting("cert")) set_certificate();
}

static int receive_bytes(void *unused, unsigned char *data, size_t size) {
    ssize_t count = read(descriptor, data, size);
    return count > 0 ? count : -1;
}

static int send_bytes(void *unused, const unsigned char *data, size_t size) { return write(descriptor, data, size); }

static void tls_handshake(int socket) {
    descriptor = socket;
    if (!br_ssl_client_reset(&client, setting("sni"), has_session)) check(-1);
    br_sslio_init(&stream, &client.eng, receive_bytes, NULL, send_bytes, NULL);
    check(br_sslio_flush(&stream));
}

static size_t tls_write(const unsigned char *data, size_t size) {
    check(br_sslio_write_all(&stream, data, size));
    check(br_sslio_flush(&stream));
    return size;
}

static size_t tls_read(unsigned char *data, size_t size) { return check(br_sslio_read(&stream, data, size)); }

/* The session stays in the context. */
static void tls_keep_session(void) { has_session = true; }

static void tls_close(void) { br_sslio_close(&stream); }
