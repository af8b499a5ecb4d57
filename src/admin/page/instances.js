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
};
const isInstance = member => ["alive", "indirect"].includes(member.state);
const showInstances = () => {
  const here = members.find(member => member.self) || {}, plots = plotsOf(HOST_PLOTS, members.map(member => hours.hostOf(member.id)));
  const good = members.filter(member => member.state === "alive").length,
    present = members.filter(member => !["gone", "leaving"].includes(member.state)).length;
  const compared = (name, own, value) => value && value !== own && make("div", "warn", "other " + name + " than " + selfName);
  tell("instances", good + " of " + present + " serve", good < present);
  fill(
    "members",
    table(
      "Instances",
      [["instance"], ["state", "verdict"], ...headings(HOST_PLOTS), ["version"]],
      members.map(member => {
        const [tone, words] = MEMBER_STATES[member.state] || ["warn"];
        return [
          member.id,
          make("div", "", make("strong", "", foreign(member.id)), member.self ? line("you are here") : line(code(member.address))),
          make("div", "", verdict(tone, member.state), line(words || member.state === "lost" && "silent for " + span(member.record_age_ms / 1000))),
          ...plots(count(member.connections), hours.hostOf(member.id), minute.hostOf(member.id)),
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
