/* Sends each message on down/ID back on up/ID. Arguments: ID HOST PORT PROTOCOL_LEVEL [CA_FILE] */
#include <mosquitto.h>
#include <stdio.h>
#include <stdlib.h>

static char down[80], up[80];

static void on_connect(struct mosquitto *client, void *context, int code) { mosquitto_subscribe(client, NULL, down, 0); }

static void on_message(struct mosquitto *client, void *context, const struct mosquitto_message *message) {
    mosquitto_publish(client, NULL, up, message->payloadlen, message->payload, 0, false);
}

int main(int count, char **arguments) {
    snprintf(down, sizeof down, "down/%s", arguments[1]);
    snprintf(up, sizeof up, "up/%s", arguments[1]);
    mosquitto_lib_init();
    struct mosquitto *client = mosquitto_new(arguments[1], true, NULL);
    mosquitto_int_option(client, MOSQ_OPT_PROTOCOL_VERSION, atoi(arguments[4]));
    mosquitto_will_set(client, "gone", 1, "x", 0, false);
    if (count > 5) mosquitto_tls_set(client, arguments[5], NULL, NULL, NULL, NULL);
    mosquitto_connect_callback_set(client, on_connect);
    mosquitto_message_callback_set(client, on_message);
    int error = mosquitto_connect(client, arguments[2], atoi(arguments[3]), 60);
    if (!error) error = mosquitto_loop_forever(client, -1, 1);
    printf("ended: %s\n", mosquitto_strerror(error));
    return 1;
}
