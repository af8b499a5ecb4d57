// 4. What happened when? All plots share one time axis, and their legends show the values at one selected moment.

const LANES = { brokers: "Brokers", members: "Instances", orders: "Overrides", bans: "Bans", other: "Other" };
const REPEATS_SHOWN = 3, REPEATS_UNFOLDED = 100, SAME_MS = 15000, POINTS_MIN = 6;

// Indexes a response of /history by instance and broker.
const curves = (answer, number) => {
  const history = answer || { until_ms: Date.now(), step_s: 3600, instances: [], endpoints: [] };
  const hosts = new Map(history.instances.map(host => [host.instance, host])),
    brokers = new Map(history.endpoints.map(broker => [broker.pool + " " + broker.address, broker]));
  // Shortly after the cluster starts, the plots show only the period that has data.
  const all = [...hosts.values(), ...brokers.values()], size = Math.max(2, ...all.map(one => one.connections.length));
  const begin = all.map(one => one.connections.findIndex(value => value !== null)).filter(index => index >= 0);
  const unknown = Math.max(0, Math.min(size - POINTS_MIN, ...begin)), points = size - unknown;
  for (const one of unknown ? all : []) {
    for (const [name, values] of Object.entries(one)) if (Array.isArray(values)) one[name] = values.slice(unknown);
  }
  const length = (points - 1) * history.step_s * 1000;
  return {
    version: number,
    hosts,
    brokers,
    points,
    until: history.until_ms,
    length,
    from: history.until_ms - length,
    hostOf: name => hosts.get(name) || {},
    brokerOf: (pool, address) => brokers.get(pool + " " + address) || {},
  };
};
// `moment` is the selected time and `pointed` the time under the pointer. If both are null, the legends show the current values. They are
// times rather than positions, so they stay valid when the plots advance or show another span.
let hours = curves(null, 0), minute = curves(null, 0), moment = null, pointed = null;
const chosen = () => pointed ?? moment;

// Turns log lines into sentences. An event gets the same text on all members, so it is shown only once. `top` words them
// alike, in cli/output/events.rs.
const kindOf = text =>
  /^(banned|ban |operator changed a ban|network refused)/.test(text)
    ? "bans"
    : /^(operator|order)/.test(text)
    ? "orders"
    : /^(member|instance|joined|all other|no other|signal|new process|a new process|taking over|connections moved|datagrams|this instance's clock|two instances)/
        .test(text)
    ? "members"
    : /^problem .*cause="instance/.test(text)
    ? "members"
    : /^problem .* pool=/.test(text) || /^(an? |no |closed connections of )?(healthy )?(endpoint|client gets|clients can|broker|look-up)/.test(text)
    ? "brokers"
    : "other";
const UNTOLD = ["peer", "generation", "addr", "hint", "why"];
const parsed = text => {
  const fields = {};
  const message = text.replace(/ (\w+)=("(?:[^"\\]|\\.)*"|[^\s"]+)/g, (_, name, value) => {
    fields[name] = value.startsWith('"') ? value.slice(1, -1).replace(/\\(["\\])/g, "$1") : value;
    return "";
  });
  return [message, fields];
};
// Events of one topic repeat each other. Clients are no part of it, but brokers are: one that flaps must not hide another's death.
const topicOf = text => {
  const [message, { cause, endpoint, member, to, state }] = parsed(text);
  return [message, cause, endpoint, member, to, state].join();
};
// For each entry, the number of later ones that are equal.
const ranksOf = topics => {
  const seen = new Map();
  return [...topics].reverse().map(topic => seen.set(topic, (seen.get(topic) ?? -1) + 1).get(topic)).reverse();
};
const told = text => {
  const [message, fields] = parsed(text);
  const { endpoint, network, member, what, on, common_name: cn, client_id: id, user } = fields;
  const why = fields.why ? ": " + fields.why : "";
  const closed = " after closing " + counted(fields.closed, "connection");
  // The names of fields have the words endpoint and member.
  const words = text => text.replace("endpoint", "broker").replace("member", "instance");
  const [, warning] = message.split("operator changed an endpoint");
  if (warning !== undefined) return ["operator: " + (fields.empties ? "empty" : what) + " " + endpoint + warning, fields.reason];
  // An empty sentence is not worth a row.
  const sentence = {
    problem: fields.text,
    "broker state changed": "broker " + endpoint + " is " + (fields.to === "none" ? "removed" : fields.to) + why,
    "operator changed a ban": "operator: " + (on === "false" ? "unban " : "ban ") + network,
    "operator changed a ban by name": "operator: " + (on === "false" ? "unban " : "ban ") +
      (cn ? "common name " + cn : user ? "user " + user : "client id " + id),
    "operator closes connections": "operator: disconnect " + fields.whom,
    "operator levels a pool": "operator: rebalance " + fields.pool,
    "operator levels the instances": "operator: rebalance the instances",
    "levelling of instances stopped": "rebalancing of instances stopped" + closed + why,
    "instances are level": "instances are balanced" + closed,
    "operator requests a reload": /check/i.test(fields.order) ? "" : "operator: reload " + (member || ""),
    "order written": "",
    "ban written": "",
    "another instance requests a reload": "",
    banned: network + " is banned automatically",
    "instance state changed": "instance " + member + " is " + fields.state,
    "instance lost": "instance " + member + " is lost",
  }[message];
  const rest = Object.entries(fields).filter(([name, value]) => value && !UNTOLD.includes(name)).map(([name, value]) =>
    words(name).replaceAll("_", " ") + ": " + value
  );
  if (sentence !== undefined) return [sentence, fields.reason];
  return [message.replace(/^levelling/, "rebalancing") + why + (rest.length ? " (" + rest.join(", ") + ")" : "")];
};
// `events` are sorted by time.
const groups = events => {
  const latest = new Map(), found = [];
  for (const event of events) {
    const [text, reason] = told(event.text), group = latest.get(text);
    if (!text) continue;
    if (group && event.at_ms - group.until < SAME_MS) {
      group.reason ||= reason;
      group.instances.add(event.instance);
      group.until = event.at_ms;
      continue;
    }
    const isBad = event.level !== "info" || /^broker \S+ is (down|ejected)/.test(text);
    const fresh = {
      text,
      reason,
      topic: topicOf(event.text),
      kind: kindOf(event.text),
      isBad,
      at: event.at_ms,
      until: event.at_ms,
      instances: new Set([event.instance]),
      key: event.instance + event.number + "-" + event.at_ms,
    };
    latest.set(text, fresh);
    found.push(fresh);
  }
  // Otherwise a state that an instance has left since would be the newest row.
  return found.sort((one, other) => one.until - other.until);
};
// Keeps the latest groups of each topic, so that a burst hides no rare event. `earlier` counts those that are left out before a group.
const unfolded = new Set();
const folded = found => {
  const topics = found.map(group => group.topic);
  const later = ranksOf(topics), earlier = ranksOf(topics.reverse()).reverse();
  return found.flatMap((group, index) => {
    const room = (unfolded.has(group.topic) ? REPEATS_UNFOLDED : REPEATS_SHOWN) - later[index];
    return room > 0 ? { ...group, earlier: room === 1 ? earlier[index] : 0 } : [];
  });
};
const repeatsOf = ({ topic, earlier }) => {
  const words = count(earlier) + " earlier like this";
  return [" · ", unfolded.has(topic) ? soft(words) : button(words, "unfold", { topic }, "plain")];
};

const ticks = () => {
  const every = 60000 *
    [1, 2, 5, 10, 20, 30, 60, 180, 360].find(minutes => hours.length / minutes < 60000 * (innerWidth < 700 ? 4.5 : 9));
  const zone = new Date(hours.until).getTimezoneOffset() * 60000, found = [];
  for (let at = Math.ceil((hours.from - zone) / every) * every + zone; at <= hours.until; at += every) {
    found.push({ at: (at - hours.from) / hours.length, text: new Date(at).toTimeString().slice(0, 5) });
  }
  return found;
};
const pointAt = () =>
  chosen() === null
    ? hours.points - 1
    : Math.min(hours.points - 1, Math.max(0, Math.round((chosen() - hours.from) / hours.length * (hours.points - 1))));
const timeAt = () => hours.from + pointAt() / (hours.points - 1) * hours.length;
// `pictures` are pairs of a name and a canvas, which share the legend.
const track = (kind, pictures, legend) =>
  make("div", "track " + kind, pictures.flatMap(([name, picture]) => [make("div", "name", name), picture]), make("div", "legend", legend));
// The current values are those of the tables. The last point of a plot is a mean of minutes, and what was removed has only a past.
const valuesAt = (plots, past, now) => plots.map(([, valuesOf], index) => (chosen() === null ? now?.[index] : valuesOf(past)?.[pointAt()]) ?? null);
const brokerSeries = () =>
  [...hours.brokers].map(([key, broker]) => {
    const pool = pools.find(pool => pool.name === broker.pool);
    const endpoint = pool?.endpoints.find(endpoint => endpoint.address === broker.address);
    return {
      key,
      name: (endpoint ? "" : "removed ") + (pools.length > 1 ? key : broker.address),
      past: broker,
      values: valuesAt(BROKER_PLOTS, broker, endpoint && brokerNow(pool, endpoint)),
      fault: endpoint && isDown(endpoint) && (chosen() === null ? "" : "now ") + (endpoint.state === "down" ? "down" : "failing"),
    };
  });
const hostSeries = () =>
  [...hours.hosts].map(([key, past]) => {
    const member = members.find(member => member.id === key);
    return { key, name: key, past, values: valuesAt(HOST_PLOTS, past, member && hostNow(member)) };
  });
const plotTrack = (noun, plots, all, shared) => {
  if (!all.length) return "";
  const named = namedOf(all);
  assignLines(lineNumbers[noun], named);
  // The named lines are drawn last, over the grey ones.
  const layers = [...all.filter(series => !series.line), ...named];
  const pictures = plots.map(([name, valuesOf, , least]) => {
    const lines = layers.map(series => ({ colour: "--line", ...series.line, values: valuesOf(series.past) }));
    const most = highest(lines.map(line => line.values), least);
    return [name, canvas("", { ...shared, lines, most, scale: short(most) }, name + " of each " + noun + ", up to " + short(most))];
  });
  return track("plots", pictures, legendOf(noun, plots, named, all.length));
};
const showTracks = found => {
  const shared = { ticks: ticks(), moment: chosen() === null ? undefined : pointAt() / (hours.points - 1) },
    place = at => (at - hours.from) / hours.length;
  const inside = found.filter(group => group.at >= hours.from && group.at <= hours.until + 60000);
  const flags = new Set(
    folded(inside).filter(group => group.isBad || group.kind === "orders").map(group => Math.round(place(group.at) * 500) / 500),
  );
  const lanes = Object.entries(LANES).map(([kind, name]) => {
    const marks = inside.filter(group => group.kind === kind).map(group => ({ at: place(group.at), isBad: group.isBad }));
    return track(
      "lane",
      [[name, canvas("", { ...shared, marks, shape: kind }, name + ": " + counted(marks.length, "event"))]],
      marks.length ? soft(counted(marks.length, "event")) : "",
    );
  });
  fill(
    "tracks",
    lanes,
    plotTrack("broker", BROKER_PLOTS, brokerSeries(), { ...shared, flags }),
    plotTrack("instance", HOST_PLOTS, hostSeries(), { ...shared, flags }),
  );
  at("axis").plot = { ...shared, isAxis: true };
  draw(at("axis"));
};
const showEvents = found => {
  const kind = at("kind").value, until = moment === null ? Infinity : timeAt() + hours.length / hours.points;
  const wanted = found.filter(group => group.at <= until && (kind === "all" || (kind === "bad" ? group.isBad : group.kind === kind)));
  fill(
    "events",
    wanted.length
      ? make(
        "ol",
        "",
        folded(wanted).reverse().map(group => {
          const line = make(
            "li",
            group.isBad ? "warn" : "",
            make("time", "", time(group.until)),
            make("span", "sign", group.isBad ? "▲" : ""),
            make(
              "span",
              "",
              foreign(group.text + (group.reason ? ": " + group.reason : ""), 400),
              " ",
              soft([...group.instances].sort().join(", ")),
              group.earlier && repeatsOf(group),
            ),
          );
          line.dataset.key = group.key;
          return line;
        }),
      )
      : make("p", "soft", "No such events."),
  );
};
const showTimeline = () => {
  const slider = at("moment"), words = chosen() === null ? "now" : time(timeAt());
  slider.max = hours.points - 1;
  slider.value = pointAt();
  const sum = brokerSeries().reduce((sum, series) => sum + series.values[0], 0);
  slider.ariaValueText = words + ", " + counted(sum, "connection");
  at("shown").textContent = words;
  at("now").hidden = moment === null;
  showTracks(events.groups);
  if (pointed === null) showEvents(events.groups);
};
// Returns the time at a horizontal position in a plot.
const choose = (element, x) => {
  const { left, width } = element.getBoundingClientRect(), part = (x - left) / width;
  return part >= 1 ? null : hours.from + Math.max(0, part) * hours.length;
};
