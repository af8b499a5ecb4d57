// Tests MQTT over WebSocket with the client MQTT.js: websocket.js URL LARGEST [CA]
// It sends messages to itself, of up to LARGEST bytes. The exit code is 1 if one does not arrive.
const { readFileSync } = require("node:fs");
const { connect } = require("mqtt");

const [url, largest, ca] = process.argv.slice(2);
const sizes = [0, 1, 65535, 1000000].filter((size) => size <= Number(largest));

function talk(protocolVersion) {
  return new Promise((resolve, reject) => {
    const client = connect(url, { protocolVersion, ca: ca && readFileSync(ca), reconnectPeriod: 0 });
    const topic = `js/${protocolVersion}`;
    let back = 0;
    client.on("error", reject);
    client.on("close", () => reject(new Error(`closed after ${back} messages`)));
    client.on("message", (_topic, payload) => {
      if (payload.length !== sizes[back % sizes.length]) reject(new Error(`${payload.length} bytes came`));
      back += 1;
      if (back === 3 * sizes.length) resolve(`version ${protocolVersion}: ${back} messages came back`);
    });
    client.subscribe(topic, { qos: 2 }, async () => {
      for (const qos of [0, 1, 2]) {
        for (const size of sizes) {
          await new Promise((sent) => client.publish(topic, Buffer.alloc(size, qos), { qos }, sent));
        }
      }
    });
  });
}

setTimeout(() => { throw new Error("it takes too long"); }, 30000).unref();
(async () => {
  for (const version of [4, 5]) console.log(await talk(version));
  process.exit(0);
})().catch((error) => { console.error(error.message); process.exit(1); });
