/* What the devices in C share: the requests, the socket and the dialogue. testbed/devices/program.py describes the protocol.
 *
 * Each request runs in a process of its own. So nothing has to be freed, and no session survives in a cache of the library.
 */
#include <arpa/inet.h>
#include <netinet/tcp.h>
#include <signal.h>
#include <stdarg.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

#define WORDS_MAX 64
#define TEXT_BYTES_MAX 4096
#define STEP_BYTES_MAX 65536

/* The part of each library. A function that does not succeed calls `fail`. */

/* Runs once, before the first request. Returns the version of the library. */
static const char *tls_start(void);
static void tls_configure(void);
/* Offers the session that `tls_keep_session` has kept, if any. */
static void tls_handshake(int socket);
/* These two return how many bytes they have moved. */
static size_t tls_write(const unsigned char *data, size_t size);
static size_t tls_read(unsigned char *data, size_t size);
static void tls_keep_session(void);
static void tls_close(void);

static char *request[WORDS_MAX];
static const char *stage = "settings";

static _Noreturn void fail(const char *format, ...) {
    va_list arguments;
    va_start(arguments, format);
    printf("%s: ", stage);
    vprintf(format, arguments);
    va_end(arguments);
    printf("\n");
    fflush(stdout);
    _exit(0);
}

/* Stores the parts of a text, and NULL after them. Returns their number. */
static int split(char *text, const char *separators, char **parts) {
    int count = 0;
    for (char *part = strtok(text, separators); part && count < WORDS_MAX - 1; part = strtok(NULL, separators)) parts[count++] = part;
    parts[count] = NULL;
    return count;
}

/* Returns NULL if the request leaves this setting to the library. */
static const char *setting(const char *name) {
    size_t length = strlen(name);
    for (char **word = request; *word; word++) {
        if (!strncmp(*word, name, length) && (*word)[length] == '=') return *word + length + 1;
    }
    return NULL;
}

static inline bool setting_is(const char *name, const char *value) { return setting(name) && !strcmp(setting(name), value); }

/* These three return 0 if the request lacks the setting. */

static int number(const char *name) { return setting(name) ? atoi(setting(name)) : 0; }

static int list(const char *name, char **items) { return split(strdup(setting(name) ? setting(name) : ""), ",", items); }

static inline int codes(const char *name, uint16_t *values) {
    char *items[WORDS_MAX];
    int count = list(name, items);
    for (int index = 0; index < count; index++) values[index] = atoi(items[index]);
    values[count] = 0;
    return count;
}

/* The code of max_fragment_length in RFC 6066: 1 for 512 bytes, up to 4 for 4096. */
static inline int fragment_code(void) { return __builtin_ctz(number("fragment")) - 8; }

/* Appends to a text of TEXT_BYTES_MAX. */
static inline void append(char *text, const char *format, ...) {
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(text + strlen(text), TEXT_BYTES_MAX - strlen(text), format, arguments);
    va_end(arguments);
}

static int open_socket(void) {
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons(number("port")), .sin_addr = {htonl(INADDR_LOOPBACK)}};
    int descriptor = socket(AF_INET, SOCK_STREAM, 0);
    setsockopt(descriptor, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));
    if (connect(descriptor, (struct sockaddr *)&address, sizeof address)) fail("cannot connect");
    return descriptor;
}

static bool next_step(FILE *dialogue, unsigned char *data, size_t *size) {
    uint16_t length;
    if (fread(&length, sizeof length, 1, dialogue) != 1) return false;
    *size = ntohs(length);
    return fread(data, 1, *size, dialogue) == *size;
}

static void play_dialogue(void) {
    static unsigned char step[STEP_BYTES_MAX], received[STEP_BYTES_MAX];
    FILE *dialogue = fopen(setting("dialogue"), "rb");
    if (!dialogue) fail("cannot open the dialogue");
    size_t size;
    while (next_step(dialogue, step, &size)) {
        for (size_t done = 0; done < size;) done += tls_write(step + done, size - done);
        if (!next_step(dialogue, step, &size)) break;
        for (size_t done = 0; done < size;) done += tls_read(received + done, size - done);
        if (memcmp(step, received, size)) fail("unexpected answer");
    }
    fclose(dialogue);
}

static void serve_request(void) {
    tls_configure();
    for (int connection = 0; connection < number("connections"); connection++) {
        stage = "handshake";
        int descriptor = open_socket();
        tls_handshake(descriptor);
        stage = "dialogue";
        play_dialogue();
        if (setting("resume")) tls_keep_session();
        tls_close();
        close(descriptor);
    }
    printf("served\n");
}

int main(void) {
    signal(SIGPIPE, SIG_IGN);
    setvbuf(stdout, NULL, _IOLBF, 0);
    printf("%s\n", tls_start());
    char line[2 * TEXT_BYTES_MAX];
    while (fgets(line, sizeof line, stdin)) {
        split(line, "\t\n", request);
        if (fork() == 0) {
            serve_request();
            _exit(0);
        }
        int status = -1;
        wait(&status);
        if (status != 0) printf("crashed: wait status %d\n", status);
    }
    return 0;
}
