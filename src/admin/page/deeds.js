// Operator actions. A dialog confirms each and explains its effect and how to undo it. If the API refuses, its message is shown.

const connectionsOn = ({ address, pool }) => {
  const endpoints = pools.filter(one => one.name === pool).flatMap(one => one.endpoints).filter(endpoint =>
    endpoint.address === address
  );
  return counted(endpoints.reduce((sum, endpoint) => sum + endpoint.cluster_connections, 0), "connection");
};
const go = ({ address, pool }) => {
  const others = pools.filter(one => one.name === pool).flatMap(one => one.endpoints).filter(endpoint =>
    endpoint.address !== address && takes(endpoint)
  );
  return others.length > 3
    ? "go to " + others.length + " other brokers"
    : others.length
    ? "go to " + listed(others.map(endpoint => endpoint.address))
    : "are REFUSED, because no other broker of pool " + pool + " takes clients";
};
const are = number => counted(number, "connection") + (number === 1 ? " is" : " are");
const path = (...parts) => parts.map(encodeURIComponent).join("/");
const order = command => ({ address, pool }, form) => ["POST", path("endpoints", address, command) + "?" + query({ pool, ...form })];

// [verb, what will happen, request, fields of the form]
const DEEDS = {
  drain: [
    "Drain",
    data =>
      "No instance sends new clients to " + data.address + ": they " + go(data) + ". Its " + connectionsOn(data) +
      " stay until they end by themselves. “Undrain” undoes it.",
    order("drain"),
    ["for", "reason"],
  ],
  undrain: [
    "Undrain",
    data => data.address + " gets new clients again, from all instances. Its " + connectionsOn(data) + " stay. “Drain” undoes it.",
    order("undrain"),
    [],
  ],
  empty: [
    "Empty",
    data =>
      "The " + connectionsOn(data) + " on " + data.address +
      " are closed one after the other, and no new ones are sent there: all clients " + go(data) +
      ". “Undrain” lets it take clients again, but does not bring back those that left.",
    order("empty"),
    ["for", "reason"],
  ],
  level: [
    "Rebalance pool",
    ({ pool }) => {
      const { level } = pools.find(one => one.name === pool);
      return "Brokers that have more than their share lose up to " + counted(level.connections, "connection") + ", " + level.rate +
        " a second. These clients reconnect, and go to the brokers " +
        "that have too few. No override stays active, so there is nothing to undo.";
    },
    ({ pool }) => ["POST", path("pools", pool, "level")],
    [],
  ],
  ban: [
    "Ban",
    async ({ address }) => {
      const { clients, is_cut } = address ? await get("clients?" + query({ tier: true, address, limit: 1000 })) : { clients: [] };
      return "No instance accepts connections from " +
        (address
          ? address + ", and " + are(clients.length) + (is_cut ? " (or more)" : "")
          : "this address or range, and those that are open are") +
        " closed. “Unban” undoes it.";
    },
    ({ address }, form) => ["POST", "bans?" + query({ cidr: address, ...form })],
    ["address", "for", "reason"],
  ],
  unban: [
    "Unban",
    ({ address }) => "All instances accept connections from " + address + " again. “Ban” undoes it.",
    ({ address }) => ["DELETE", path("bans", address)],
    [],
  ],
  unbanName: [
    "Unban",
    ({ kind }) => "All instances accept clients with this " + nameWords(kind) + " again. The command tidegate ban undoes it.",
    ({ kind, name }) => ["DELETE", "banned-names?" + query({ [kind]: name })],
    [],
  ],
  kick: [
    "Disconnect",
    async ({ name }) => {
      const { clients } = await get(path("clients", name) + "?tier&id"),
        open = clients.filter(client => !client.ended),
        brokers = new Set(open.map(client => client.endpoint).filter(Boolean));
      return are(open.length) + " closed" + (brokers.size ? ", on broker " + listed([...brokers]) : "") +
        ". The client may reconnect at once, to any broker; to keep it away, ban its address. " +
        "There is nothing to undo.";
    },
    ({ name }) => ["POST", path("clients", name, "kick") + "?id"],
    [],
  ],
};

let deed = null;
const FIELDS = ["address", "for", "reason"], input = field => at("field-" + field).querySelector("input, select");
const say = (words, tone = "") => Object.assign(at("outcome"), { textContent: words, className: tone });
const open = async (name, data) => {
  const [verb, meaning, , fields] = DEEDS[name], own = deed = { name, data };
  at("title").textContent = at("do").textContent = verb + " " +
    beginning(visible(data.address || data.name || data.pool || "an address"), 60);
  for (const field of FIELDS) {
    at("field-" + field).hidden = !fields.includes(field) || Boolean(data[field]);
    input(field).value = data[field] || "";
  }
  input("address").required = fields.includes("address");
  at("do").hidden = false;
  at("cancel").textContent = "Cancel";
  at("meaning").textContent = "…";
  say("");
  at("dialog").showModal();
  const words = await Promise.resolve(data).then(meaning).catch(error => error.message);
  if (deed === own) at("meaning").textContent = words;
};
// Additional details from the API's response.
const outcome = answer =>
  [
    typeof answer.connections === "number" && are(answer.connections) + " being closed.",
    ...(answer.warnings || []),
    answer.connections !== undefined && latest?.status.old_process_unreachable &&
    "This has not reached an old process of this instance: see tidegate status.",
    answer.within && answer.within + " is still banned.",
    answer.not_stored && "It holds, but may be lost at a restart: " + answer.not_stored + ".",
    ...silentOnes(answer.members || []).map(name => name + " did not answer."),
  ].filter(Boolean).map(visible).join(" ");
const carryOut = async () => {
  const { name, data, force } = deed, fields = DEEDS[name][3], form = { force };
  for (const field of fields) if (field !== "address") form[field] = input(field).value.trim();
  const [method, path] = DEEDS[name][2](fields.includes("address") ? { address: input("address").value.trim() } : data, form);
  at("do").disabled = true;
  say("…");
  try {
    say("Done. " + outcome(await ask(method, "api/v1/" + path, 15000)), "ok");
    at("do").hidden = true;
    at("cancel").textContent = "Close";
    at("cancel").focus();
    state.run();
  } catch (error) {
    say(error.status ? "Refused: " + visible(error.message) : error.message + ": it may or may not have happened.", "bad");
    if ((error.hints || []).includes("?force")) {
      deed.force = true;
      at("do").textContent = "Do it all the same";
    }
  }
  at("do").disabled = false;
};
