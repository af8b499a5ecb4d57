// 3. Are the instances healthy?

const HOST_PLOTS = [
  ["clients", host => host.connections, short, 5],
  ["refused / s", host => host.refused_per_s, short, 1, true],
  ["CPU, % core", host => host.cpu_percent, short, 10],
  ["memory, MB", host => host.memory_mb, short, 50],
];
const MEMBER_STATES = {
  alive: ["ok"],
  indirect: ["warn", "reached through others"],
  leaving: ["soft", "closes its clients"],
  gone: ["soft"],
  lost: ["bad"],
  deaf: ["bad", "receives nothing from the others"],
  removed: ["soft", "replaced, or taken out of the seeds"],
  missing: ["bad", "a seed that does not answer"],
};
const UNREPLACED = ["bad", "not replaced, and no longer in DNS or among the seeds"];
const OLD_PROCESS = ["soft", "an old process, with clients from before an upgrade"];
const isOld = member => /\.old-[0-9a-f]{4}$/.test(member.id);
const stateOf = member => member.deaf ? "deaf" : member.unreplaced ? "missing" : member.removed ? "removed" : member.state;
const missingRow = seed => ({ id: seed.id || seed.address, address: seed.address, state: "missing", uncounted: true });
const isInstance = member => ["alive", "indirect"].includes(member.state);
// The API keeps the last count of a lost instance, whose clients have long moved to the others.
const isRunning = member => !["lost", "gone", "missing"].includes(member.state);
const clientCount = () => members.filter(isRunning).reduce((sum, member) => sum + member.connections, 0);
// The current value of each plot.
const hostNow = member => {
  const host = isRunning(member) ? minute.hostOf(member.id) : {};
  const clients = isRunning(member) && !member.uncounted ? member.connections : null;
  return [clients, current(host.refused_per_s), current(host.cpu_percent), current(host.memory_mb)];
};
// One of 0.9.0 that is a member has a row of its own.
let oldProcesses = [];
const oldProcessesOf = closing => [...closing.old_processes || [], ...closing.working_old_processes || []].filter(oldProcess => !oldProcess.member);
const oldProcessLine = oldProcess => line(
  [
    "old process" + (oldProcess.pid ? " " + oldProcess.pid : ""),
    oldProcess.version,
    oldProcess.age_s !== null && "replaced " + span(oldProcess.age_s) + " ago",
    oldProcess.connections !== null && counted(oldProcess.connections, "client"),
    oldProcess.retiring && "retiring",
    oldProcess.silent && "does not answer",
  ].filter(Boolean).map(visible).join(", "),
);
const showInstances = () => {
  const rows = [...members, ...missing.map(missingRow)];
  const here = members.find(member => member.self) || {}, plots = plotsOf(HOST_PLOTS, members.map(member => hours.hostOf(member.id)));
  const good = rows.filter(member => !isOld(member) && stateOf(member) === "alive").length,
    present = rows.filter(member => !isOld(member) && !["gone", "leaving", "removed"].includes(stateOf(member))).length;
  const compared = (name, own, value) => value && value !== own && make("div", "warn", "other " + name + " than " + selfName);
  tell("instances", good + " of " + present + " serve", good < present);
  fill(
    "members",
    table(
      "Instances",
      [["instance"], ["state", "verdict"], ...headings(HOST_PLOTS), ["version"]],
      rows.map(member => {
        const [tone, words] = isOld(member) ? OLD_PROCESS : member.unreplaced ? UNREPLACED : MEMBER_STATES[stateOf(member)] || ["warn"];
        return [
          member.id,
          make("div", "", make("strong", "", foreign(member.id)), member.self ? line("you are here") : line(code(member.address))),
          make("div", "", verdict(tone, stateOf(member)), line(words || member.state === "lost" && "silent for " + span(member.record_age_ms / 1000))),
          ...plots(hours.hostOf(member.id), hostNow(member)),
          make(
            "div",
            "",
            member.version || "–",
            !isOld(member) && compared("version", here.version, member.version),
            oldProcesses.filter(oldProcess => oldProcess.instance === member.id).map(oldProcessLine),
            compared("configuration", here.config_fingerprint, member.config_fingerprint),
            compared("listeners", here.listeners_fingerprint, member.listeners_fingerprint),
          ),
        ];
      }),
    ),
  );
};
const showName = tierName => {
  if (!tierName?.zone) return fill("answer");
  const left = tierName.members.filter(candidate => !candidate.listed);
  fill(
    "answer",
    make("p", "", "The name ", code(tierName.zone), " has ", code(tierName.answer.join(" ")), soft(" TTL " + span(tierName.ttl_s))),
    left.map(candidate => make("p", "soft", "Left out: ", foreign(candidate.member), " ", code(candidate.address), " – " + candidate.why)),
  );
};
