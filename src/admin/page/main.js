// Fetches and shows the data: local state every 2 s, problems every 4 s, other data from all members every 10 s,
// and nothing while the tab is hidden.

const STATE_MS = 2000, PROBLEMS_MS = 4000, TIER_MS = 10000, DAY_MS = 86400000, SKEW_MS = 900000, EVENTS_KEPT = 3000;
let pools = [],
  members = [],
  missing = [],
  mayWrite = false,
  selfName = "",
  isLocked = false,
  answered = 0,
  trouble = "",
  latest = null,
  tierJobs = [],
  tier = null,
  busiest = { busiest: [], clients: [] };
const events = { all: new Map(), groups: [], until: 0 };

const tell = (section, words, isBad) => {
  at("told-" + section).textContent = words;
  at("told-" + section).className = isBad ? "warn" : "";
};
const figure = (label, value) => make("div", "", make("dt", "", label), make("dd", "", value));
const showFigures = status => {
  const brokers = [...minute.brokers.values()],
    hosts = members.filter(isRunning).flatMap(member => minute.hosts.get(member.id) || []),
    sum = (all, valuesOf) => all.length ? all.reduce((sum, one) => sum + (current(valuesOf(one)) || 0), 0) : null;
  const slowest = most(pools.flatMap(pool => pool.endpoints.map(endpoint => brokerNow(pool, endpoint).at(-1)))),
    traffic = sum(hosts, host => host.bytes_per_s),
    refused = sum(hosts, host => host.refused_per_s);
  fill(
    "figures",
    figure("clients", count(clientCount())),
    figure("connects / s", short(sum(brokers, broker => broker.connects_per_s))),
    figure("refused / s", make("span", refused ? "bad" : "", short(refused))),
    figure("CONNACK", milliseconds(slowest)),
    figure("traffic", traffic === null ? "–" : bytes(traffic) + " / s"),
    figure("uptime here", span(status.uptime_s)),
  );
};
const showVerdict = status => {
  const { problems } = tier,
    silent = silentOnes(tier.members || []).filter(name => members.some(member => member.id === name && member.state === "alive"));
  const endpoints = pools.flatMap(pool => pool.endpoints), down = endpoints.filter(isDown);
  showProblems(
    problems,
    (down.length ? "" : "All is well. ") + counted(clientCount(), "client") + " on " + counted(endpoints.length - down.length, "broker") +
      ", served by " + counted(members.filter(isInstance).length, "instance") + ".",
    silent.length && listed(silent) + " did not answer, so problems there may be missing.",
    [...new Set(down.map(endpoint => endpoint.address))],
  );
  document.title =
    (problems.length ? (problems[0].level === "error" ? "✖ " : "▲ ") + beginning(visible(problems[0].text), 60) + " · " : "") + status.name;
};
const showState = () => {
  if (!latest) return;
  const { status, listeners, drains, bans, names } = latest;
  if (tier) showVerdict(status);
  at("name").textContent = status.name;
  at("about").textContent = "tidegate " + status.version;
  at("ready").className = "pill " + (status.ready ? "ok" : "bad");
  at("ready").textContent = status.ready ? "ready" : "not ready";
  showFigures(status);
  showBrokers();
  showInstances();
  if (hours.version) showTracks(events.groups);
  showName(latest.name);
  showOrders(drains, bans, names || []);
  showJobs([...status.closing || [], ...tierJobs.filter(job => job.instance !== selfName)]);
  showListeners(listeners);
};

const lock = wrong => {
  isLocked = true;
  token = null;
  sessionStorage.removeItem("token");
  at("wrong").textContent = wrong;
  for (const id of ["main", "nav", "search", "found", "leave"]) at(id).hidden = true;
  at("door").hidden = false;
  at("token").focus();
};
const tick = () => {
  const isStale = trouble !== "" && Date.now() - answered > PATIENCE_MS;
  document.body.classList.toggle("stale", isStale);
  at("trouble").hidden = !isStale;
  const words = "✖ " + trouble + "." + (answered ? " What you see is from " + time(answered) + "." : "");
  if (isStale && at("trouble").textContent !== words) at("trouble").textContent = words;
  if (isStale) document.title = "✖ " + trouble;
  // Include the time zone, because the commands and the log use UTC.
  at("age").textContent = (getSelection().isCollapsed ? "" : "selected text waits · ") +
    (answered ? time(answered) + new Date(answered).toTimeString().slice(8, 17) : "");
};
// Scrolls to the section in the URL. The browser cannot do that while the section is still hidden.
const follow = () => at(location.hash.slice(1))?.scrollIntoView();
// Runs `job` repeatedly, except while the tab is hidden.
const repeat = (pause, job) => {
  let timer = 0, round = 0;
  const run = async () => {
    clearTimeout(timer);
    const mine = ++round;
    let next = pause;
    try {
      await job(() => mine === round);
    } catch (error) {
      if (mine !== round) return;
      if (error.status === 401 && !isLocked) {
        lock(token === null ? "" : "Wrong token.");
        next = 0;
      } else if (pause === STATE_MS) trouble = error.message;
    }
    tick();
    if (mine === round && !document.hidden) timer = setTimeout(run, next);
  };
  return { run, stop: () => clearTimeout(timer) };
};
// `/readyz` keeps its released words: "off", "joined: 3 members", or why the instance is alone.
const tierSentence = words =>
  words === "off" ? "" : " " + words.replace(/^joined:/, "Its tier has").replace(/^alone/, "It is alone").replaceAll("member", "instance") + ".";
const state = repeat(STATE_MS, async isCurrent => {
  if (isLocked) {
    const ready = await ask("GET", "readyz");
    showProblems(ownProblems(ready), "This instance is " + ready.phase + "." + tierSentence(ready.cluster));
    [trouble, answered] = ["", Date.now()];
    return;
  }
  const status = await get("status");
  const [listeners, drains, bans, name, ...rest] = await Promise.all([
    get("listeners"),
    get("drains"),
    get("bans"),
    getIfKnown("name"),
    get("pools"),
    get("members"),
  ]);
  if (!isCurrent()) return;
  [[{ pools }, { members, missing = [] }], trouble, answered] = [rest, "", Date.now()];
  [selfName, mayWrite] = [status.name, status.may_write ?? token !== null];
  at("main").hidden = at("nav").hidden = at("search").hidden = false;
  at("leave").hidden = !token;
  const isFirst = latest === null;
  latest = { status, name, ...listeners, ...drains, ...bans };
  if (isFirst) for (const loop of [verdicts, whole]) loop.run();
  showState();
  if (isFirst) follow();
});
const verdicts = repeat(PROBLEMS_MS, async isCurrent => {
  if (isLocked || !latest) return;
  let answer = await getLater("problems?tier");
  // An old "All is well" must not stay while the request to the tier fails.
  if (answer === undefined) answer = await getLater("problems");
  if (!answer || !isCurrent()) return;
  tier = answer;
  showState();
});
// If there are too many events, the most frequent topics lose their oldest ones.
const thinned = sorted => {
  const ranks = ranksOf(sorted.map(([, event]) => topicOf(event.text)));
  const kept = new Set([...sorted.keys()].reverse().sort((one, other) => ranks[one] - ranks[other]).slice(0, EVENTS_KEPT));
  return sorted.filter((_, index) => kept.has(index));
};
const remember = answer => {
  for (const event of answer?.events || []) events.all.set([event.instance, event.number, event.at_ms].join(), event);
  const sorted = [...events.all].filter(([, event]) => event.at_ms > Date.now() - DAY_MS).sort(([, event], [, next]) =>
    event.at_ms - next.at_ms
  );
  events.all = new Map(thinned(sorted));
  events.groups = groups(events.all.values());
  events.until = sorted.reduce((_, [, event]) => event.at_ms, 0);
};
const whole = repeat(TIER_MS, async isCurrent => {
  if (isLocked || !latest) return;
  // With `since` above zero, the limit of the API leaves out repeated events, and not the oldest ones.
  const day = at("day").checked, since = Math.max(1, Math.min(events.until, Date.now()) - SKEW_MS);
  const isFirst = hours.version === 0;
  // Show each response as it arrives, because a member that hangs delays some of them.
  const part = async (path, take, ...shows) => {
    const answer = await getLater(path);
    // After a failure, old values must not pass for current ones. They stay only while the whole page is marked as stale.
    if ((answer === undefined && trouble) || !isCurrent()) return;
    take(answer);
    for (const show of shows) show();
  };
  await Promise.all([
    part("closing?tier", answer => [tierJobs, oldProcesses] = [answer?.jobs || [], oldProcessesOf(answer || {})], showState),
    part("history?tier&span=1m&points=6", answer => minute = curves(answer, 0), showState),
    part(
      // In the first minutes, coarse steps would give only a few dots.
      "history?tier&" + (day ? "span=24h&points=240" : "span=1h&points=" + (latest.status.uptime_s < 600 ? 360 : 120)),
      answer => {
        if (answer !== undefined) hours = curves(answer, hours.version + 1);
      },
      showState,
      showTimeline,
    ),
    part("events?tier&limit=1000&since=" + since, remember, showTimeline),
    part("clients?tier&sort=connects&limit=100", answer => busiest.busiest = answer && answer.busiest, showBusiest),
    part("clients?tier&sort=rate&limit=" + BUSIEST, answer => busiest.clients = answer?.clients, showBusiest),
  ]);
  if (isFirst) follow();
});

at("door").addEventListener("submit", press => {
  press.preventDefault();
  token = at("token").value.trim() || null;
  if (token) sessionStorage.setItem("token", token);
  at("token").value = "";
  at("door").hidden = true;
  [isLocked, latest] = [false, null];
  state.run();
});
at("search").addEventListener("submit", press => {
  press.preventDefault();
  if (at("wanted").value.trim()) search(at("wanted").value.trim());
});
at("order").addEventListener("submit", press => {
  press.preventDefault();
  carryOut();
});
document.addEventListener("click", press => {
  const { deed, ...data } = press.target.closest("[data-deed]")?.dataset || {};
  if (deed === "why") search(data.name, data.kind);
  else if (deed === "forget") at("found").hidden = true;
  else if (deed === "cancel") at("dialog").close();
  else if (deed === "key") lock("");
  else if (deed === "now") {
    moment = null;
    showTimeline();
  } else if (deed === "more") {
    showsAllProblems = !showsAllProblems;
    showState();
  } else if (deed === "whole") {
    shownWhole.add(data.pool);
    showBrokers();
  } else if (deed === "unfold") {
    unfolded.add(data.topic);
    showTimeline();
  } else if (deed) open(deed, data);
});
for (const id of ["hour", "day"]) at(id).addEventListener("change", whole.run);
at("kind").addEventListener("change", showTimeline);
at("moment").addEventListener("input", () => {
  const point = Number(at("moment").value);
  moment = point === hours.points - 1 ? null : hours.from + point / (hours.points - 1) * hours.length;
  showTimeline();
});
const isPlot = element => element.matches("#tracks .track > canvas");
at("tracks").addEventListener("pointermove", move => {
  pointed = isPlot(move.target) ? choose(move.target, move.clientX) : null;
  showTimeline();
});
at("tracks").addEventListener("pointerleave", () => {
  pointed = null;
  showTimeline();
});
at("tracks").addEventListener("click", press => {
  if (!isPlot(press.target)) return;
  [moment, pointed] = [choose(press.target, press.clientX), null];
  showTimeline();
});
document.addEventListener("visibilitychange", () => {
  for (const loop of [state, verdicts, whole]) document.hidden ? loop.stop() : loop.run();
});
setInterval(tick, 1000);
state.run();
