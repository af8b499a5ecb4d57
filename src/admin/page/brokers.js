// 2. Do the brokers accept clients?

// States have the names that the commands print. These need more words.
const STATES = { half_open: "one failure ejects it", unproven: "no health check yet", vanished: "gone from DNS" }, BROKERS_SHOWN = 12;
// [heading, values, format of a value, minimum scale, whether a value above zero is bad]
const BROKER_PLOTS = [
  ["clients", broker => broker.connections, short, 5],
  ["connects / s", broker => broker.connects_per_s, short, 1],
  ["failed / s", broker => broker.failures_per_s, short, 1, true],
  ["CONNACK", broker => broker.connack_median_ms, milliseconds, 10],
];
// Whatever folds or summarises brokers still names these.
const isDown = endpoint => ["down", "ejected"].includes(endpoint.state) || endpoint.failing;
// The current value of each plot. Only a new client measures the latency, so it holds for a minute, unless the broker is down.
const brokerNow = (pool, endpoint) => {
  const broker = minute.brokerOf(pool.name, endpoint.address);
  const latency = isDown(endpoint) ? null : last(broker.connack_median_ms);
  return [endpoint.cluster_connections, current(broker.connects_per_s), current(broker.failures_per_s), latency];
};
const toneOf = endpoint =>
  endpoint.state === "up" && !endpoint.failing ? "ok" : endpoint.healthy || endpoint.eligible || endpoint.drain ? "warn" : "bad";
const takes = endpoint => endpoint.eligible && !endpoint.failing;
const share = (value, limit) =>
  limit ? make("div", value >= .9 * limit ? "warn" : "soft", Math.round(100 * value / limit) + " % of " + count(limit)) : "";
const line = (...parts) => parts.some(Boolean) && make("div", "soft", ...parts);

const brokerRow = (pool, endpoint, plots) => {
  const { address } = endpoint, data = { address, pool: pool.name };
  const others = endpoint.seen_by.filter(sight => sight.healthy !== endpoint.healthy).map(sight => sight.member);
  const [connections, ...rest] = plots(hours.brokerOf(pool.name, address), brokerNow(pool, endpoint));
  connections.append(share(endpoint.cluster_connections, endpoint.max_connections));
  return [
    address,
    make(
      "div",
      "",
      code(address),
      endpoint.name && line(foreign(endpoint.name)),
      endpoint.zone && line("zone " + endpoint.zone),
      endpoint.weight !== 1 && line("weight " + endpoint.weight),
    ),
    make(
      "div",
      "",
      verdict(toneOf(endpoint), endpoint.state),
      line(endpoint.state === "half_open" && endpoint.last_resort ? "does not answer" : STATES[endpoint.state]),
      endpoint.failing && make("div", "bad", "clients fail"),
      endpoint.backup && line("backup"),
    ),
    connections,
    ...rest,
    [
      endpoint.why,
      endpoint.last_resort && endpoint.state !== "half_open" && "It would get clients only if no better broker were left.",
      others.length && (endpoint.healthy ? "Down" : "Up") + " according to " + listed(others) + ".",
    ].filter(Boolean).map(text => make("div", "", foreign(text))),
    mayWrite &&
    make(
      "div",
      "actions",
      endpoint.drain ? button("Undrain", "undrain", data) : button("Drain", "drain", data),
      endpoint.cluster_connections && button("Empty", "empty", data),
    ),
  ];
};
// With these problems, rebalancing would send clients to a broker that fails them.
const LEVEL_OBSTACLES = "broker_fails broker_full job_paused logins_refused logins_time_out pool_blocked pool_full".split(" ");
const poolFacts = pool => {
  const { discovery, level, fallback } = pool, age = discovery.last_success_age_s;
  return [
    !pool.endpoints.some(endpoint => endpoint.eligible || endpoint.last_resort) &&
    make("p", "bad", "No broker takes clients: they are refused."),
    fallback && fallback.on_for_s !== null &&
    make("p", "bad", "Clients go to the fallback, pool " + fallback.pool + ", for " + span(fallback.on_for_s) + "."),
    (discovery.stale || discovery.last_error) &&
    make(
      "p",
      "warn",
      age === null ? "No DNS look-up has succeeded yet" : "The last DNS look-up that succeeded was " + span(age) + " ago",
      discovery.last_error && [": ", foreign(discovery.last_error)],
      ". The last answer stays in use.",
    ),
    level.connections > Math.max(5, pool.cluster_connections / 20) && mayWrite &&
    !tier?.problems.some(problem => problem.pool === pool.name && LEVEL_OBSTACLES.includes(problem.cause)) &&
    make(
      "p",
      "soft",
      counted(level.connections, "connection") + " above the brokers' shares. ",
      pool.affinity && "Affinity gives each client its broker, so rebalancing only moves clients that are on a different one. ",
      level.obstacle ? "They cannot be moved now: " + level.obstacle + "." : button("Rebalance", "level", { pool: pool.name }),
    ),
  ];
};
const shownWhole = new Set();
const worstOf = endpoints => {
  const down = endpoints.filter(isDown);
  const rest = ["bad", "warn", "ok"].flatMap(tone => endpoints.filter(endpoint => !isDown(endpoint) && toneOf(endpoint) === tone));
  return [...down, ...rest].slice(0, Math.max(BROKERS_SHOWN, down.length));
};
const showPool = pool => {
  const plots = plotsOf(BROKER_PLOTS, pool.endpoints.map(endpoint => hours.brokerOf(pool.name, endpoint.address)));
  const endpoints = pool.endpoints.length > BROKERS_SHOWN && !shownWhole.has(pool.name) ? worstOf(pool.endpoints) : pool.endpoints;
  const isCut = endpoints.length < pool.endpoints.length;
  const part = make(
    "div",
    "pool",
    make(
      "h3",
      "",
      foreign(pool.name),
      soft(" " + counted(pool.cluster_connections, "client") + " · " + pool.policy + (pool.affinity ? ", affinity " + pool.affinity : "") + " · ", code(pool.discovery.source)),
    ),
    poolFacts(pool),
    endpoints.length &&
      table(
        "Brokers of pool " + pool.name,
        [["broker"], ["state", "verdict"], ...headings(BROKER_PLOTS), ["why", "why"], ["", "acts"]],
        endpoints.map(endpoint => brokerRow(pool, endpoint, plots)),
      ),
    isCut && button("Show all " + pool.endpoints.length + " brokers", "whole", { pool: pool.name }),
  );
  part.dataset.key = pool.name;
  return part;
};
const showBrokers = () => {
  const endpoints = pools.flatMap(pool => pool.endpoints);
  tell(
    "brokers",
    endpoints.filter(takes).length + " of " + endpoints.length + " take clients",
    endpoints.some(endpoint => !takes(endpoint) && !endpoint.drain),
  );
  fill("pools", pools.map(showPool));
};
