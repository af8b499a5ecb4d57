// 3. Are the instances healthy?

const HOST_PLOTS = [
  ["clients", host => [host.connections], null, 5],
  ["refused / s", host => [host.refused_per_s], ([refused]) => short(current(refused)), 1, true],
  ["CPU, % of a core", host => [host.cpu_percent], ([cpu]) => short(last(cpu)), 10],
  ["memory, MB", host => [host.memory_mb], ([memory]) => short(last(memory)), 50],
];
const MEMBER_STATES = {
  alive: ["ok"],
  indirect: ["warn", "reached through others"],
  leaving: ["soft", "closes its clients"],
  gone: ["soft"],
  lost: ["bad"],
  deaf: ["bad", "receives nothing from the others"],
  removed: ["soft", "will not come back"],
  missing: ["bad", "a seed that does not answer"],
};
const stateOf = member => member.deaf ? "deaf" : member.removed ? "removed" : member.state;
const missingRow = seed => ({ id: seed.id || seed.address, address: seed.address, state: "missing", uncounted: true });
const isInstance = member => ["alive", "indirect"].includes(member.state);
const showInstances = () => {
  const rows = [...members, ...missing.map(missingRow)];
  const here = members.find(member => member.self) || {}, plots = plotsOf(HOST_PLOTS, members.map(member => hours.hostOf(member.id)));
  const good = rows.filter(member => stateOf(member) === "alive").length,
    present = rows.filter(member => !["gone", "leaving", "removed"].includes(stateOf(member))).length;
  const compared = (name, own, value) => value && value !== own && make("div", "warn", "other " + name + " than " + selfName);
  tell("instances", good + " of " + present + " serve", good < present);
  fill(
    "members",
    table(
      "Instances",
      [["instance"], ["state", "verdict"], ...headings(HOST_PLOTS), ["version"]],
      rows.map(member => {
        const [tone, words] = MEMBER_STATES[stateOf(member)] || ["warn"];
        return [
          member.id,
          make("div", "", make("strong", "", foreign(member.id)), member.self ? line("you are here") : line(code(member.address))),
          make("div", "", verdict(tone, stateOf(member)), line(words || member.state === "lost" && "silent for " + span(member.record_age_ms / 1000))),
          ...plots(member.uncounted ? "?" : count(member.connections), hours.hostOf(member.id), minute.hostOf(member.id)),
          make(
            "div",
            "",
            member.version || "–",
            compared("version", here.version, member.version),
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
