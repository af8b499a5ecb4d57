/* Sends each message on down/ID back on up/ID. Arguments: ID HOST PORT PROTOCOL_LEVEL [CA_FILE] */
#include <MQTTAsync.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

static char down[80], up[80];
static MQTTAsync client;

static void on_connect(void *context, char *cause) { MQTTAsync_subscribe(client, down, 0, NULL); }

static int on_message(void *context, char *topic, int length, MQTTAsync_message *message) {
    MQTTAsync_send(client, up, message->payloadlen, message->payload, 0, 0, NULL);
    MQTTAsync_freeMessage(&message);
    MQTTAsync_free(topic);
    return 1;
}

int main(int count, char **arguments) {
    char url[80];
    snprintf(down, sizeof down, "down/%s", arguments[1]);
    snprintf(up, sizeof up, "up/%s", arguments[1]);
    snprintf(url, sizeof url, "%s://%s:%s", count > 5 ? "ssl" : "tcp", arguments[2], arguments[3]);
    MQTTAsync_createOptions creation = MQTTAsync_createOptions_initializer;
    creation.MQTTVersion = atoi(arguments[4]);
    MQTTAsync_createWithOptions(&client, url, arguments[1], MQTTCLIENT_PERSISTENCE_NONE, NULL, &creation);
    MQTTAsync_setCallbacks(client, NULL, NULL, on_message, NULL);
    MQTTAsync_setConnected(client, NULL, on_connect);

    MQTTAsync_connectOptions version3 = MQTTAsync_connectOptions_initializer, version5 = MQTTAsync_connectOptions_initializer5;
    MQTTAsync_connectOptions *options = creation.MQTTVersion == MQTTVERSION_5 ? &version5 : &version3;
    MQTTAsync_willOptions will = MQTTAsync_willOptions_initializer;
    MQTTAsync_SSLOptions tls = MQTTAsync_SSLOptions_initializer;
    will.topicName = "gone";
    will.message = "x";
    tls.trustStore = arguments[5];
    options->MQTTVersion = creation.MQTTVersion;
    options->automaticReconnect = 1;
    options->will = &will;
    options->ssl = count > 5 ? &tls : NULL;
    int error = MQTTAsync_connect(client, options);
    if (!error) pause();
    printf("ended: %s\n", MQTTAsync_strerror(error));
    return 1;
}
