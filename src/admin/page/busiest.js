// 5. Which clients cause the most load?

const BUSIEST = 8, KINDS = { client_id: "client id", user: "user name", address: "address", unverified_cn: "unverified certificate" };
const ranking = (name, about, entries, empty) =>
  make("div", "ranking", make("h3", "", name, " ", soft(about)), entries.length ? make("ol", "", entries) : make("p", "soft", empty));
const entry = (kind, name, value, part, ...about) => {
  const bar = make("i", "bar");
  bar.style.width = Math.round(100 * part) + "%";
  const line = make(
    "li",
    "",
    bar,
    make("div", "who", button(foreign(name, 60), "why", { name, kind }, "plain"), make("b", "", value)),
    make("div", "soft", (KINDS[kind] || kind) + " · ", ...about),
  );
  line.dataset.key = kind + name;
  return line;
};
const cause = busy =>
  reasonWords(busy.last_reason) + ", " + span(busy.last_ago_s) + " ago" +
  (busy.instances.length ? ", on " + busy.instances.join(", ") : "");
const showBusiest = () => {
  // `often` is null if this instance does not count it. Either is undefined after a failed request.
  const { busiest: often, clients } = busiest;
  const top = (valueOf, words) => {
    const sorted = often.filter(busy => valueOf(busy)).sort((a, b) => valueOf(b) - valueOf(a)).slice(0, BUSIEST);
    return sorted.map(busy => entry(busy.kind, busy.name, words(busy), valueOf(busy) / valueOf(sorted[0]), cause(busy)));
  };
  const fastest = (clients || []).filter(client => client.bytes_per_s).slice(0, BUSIEST);
  fill(
    "rankings",
    often && ranking(
      "Connect most often",
      "in 10 minutes",
      top(busy => busy.connects > 1 && busy.connects, busy => counted(busy.connects, "time")),
      "No client has reconnected lately.",
    ),
    often && ranking(
      "Refused most often",
      "in 10 minutes",
      top(busy => busy.refused, busy => counted(busy.refused, "time")),
      "No client was refused.",
    ),
    clients && ranking(
      "Move most bytes",
      "in the last seconds",
      fastest.map(client =>
        entry(
          client.client_id ? "client_id" : "address",
          client.client_id || client.address,
          bytes(client.bytes_per_s) + " / s" + (client.rate_span_ms ? "" : " on average"),
          client.bytes_per_s / Math.max(...fastest.map(client => client.bytes_per_s)),
          bytes(client.from_client_bytes + client.to_client_bytes) + " in all, on " + client.instance,
        )
      ),
      "No client is sending or receiving.",
    ),
  );
};
