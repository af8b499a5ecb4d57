// Sends each message on down/ID back on up/ID. Arguments: ID HOST PORT PROTOCOL_LEVEL [CA_FILE]
const [clientId, host, port, level, caFile] = process.argv.slice(2);
const client = require("mqtt").connect(`${caFile ? "mqtts" : "mqtt"}://${host}:${port}`, {
  clientId,
  protocolVersion: Number(level),
  will: { topic: "gone", payload: "x" },
  ca: caFile && require("fs").readFileSync(caFile),
});
client.on("connect", () => client.subscribe(`down/${clientId}`));
client.on("message", (_topic, payload) => client.publish(`up/${clientId}`, payload));
client.on("error", (error) => console.log(error.message));
