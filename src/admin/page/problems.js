// 1. Is something wrong, and what?

const SECTIONS = {
  brokers: "Brokers",
  instances: "Instances",
  timeline: "Last 24 hours",
  busiest: "Busiest clients",
  orders: "Orders and bans",
  listeners: "Listeners",
};
const problemOf = (level, section, text, advice = "") => ({ level, section, text, advice, instance: "", for_s: null });

// Problems derived from /readyz, which needs no token. Used while the page is locked, and for instances without a list of problems.
const ownProblems = ready => [
  ...(ready.phase === "ready"
    ? []
    : [problemOf("error", "instances", "This instance is " + ready.phase + ": clients should use another one.")]),
  ...ready.pools_without_endpoint.map(pool =>
    problemOf("error", "brokers", "No broker of pool " + pool + " takes clients: they are refused.")
  ),
  ...(/^(off|joined: \d+ members)$/.test(ready.cluster) ? [] : [problemOf("warn", "instances", "Cluster: " + ready.cluster + ".")]),
];
// This instance is polled more often than the cluster, so its own problems in the cluster's list may be out of date.
const merged = (own, tier) => {
  const theirs = tier.filter(problem => problem.instance !== selfName),
    all = own.map(problem => theirs.find(other => other.text === problem.text) || problem);
  return [...all, ...theirs.filter(problem => !all.includes(problem))].sort((one, other) =>
    (one.level !== "error") - (other.level !== "error")
  );
};
const silentOnes = members => members.filter(reply => !reply.answered).map(reply => reply.member);

// Text between backquotes is a command.
const prose = text => beginning(text, 300).split("`").map((part, index) => part && (index % 2 ? code(visible(part)) : foreign(part)));
const showProblem = problem => {
  const isError = problem.level === "error", target = SECTIONS[problem.section];
  const item = make(
    "li",
    isError ? "bad" : "warn",
    make("span", "sign", isError ? "✖" : "▲"),
    make(
      "div",
      "",
      make("p", "sentence", make("span", "unseen", isError ? "Error: " : "Warning: "), foreign(problem.text, 240)),
      problem.advice && make("p", "advice", prose(problem.advice)),
      make(
        "p",
        "soft",
        [problem.instance && "seen by " + problem.instance, problem.for_s !== null && "for " + span(problem.for_s)].filter(Boolean).join(
          " · ",
        ),
        target && make("span", "", " → ", Object.assign(make("a", "", target), { href: "#" + problem.section })),
      ),
    ),
  );
  item.dataset.key = problem.level + beginning(problem.text, 300);
  return item;
};
const showProblems = (problems, calm) => {
  const errors = problems.filter(problem => problem.level === "error").length;
  at("icon").href = at("icon").href.replace(/%23\w{6}/, errors ? "%23c62f20" : problems.length ? "%23b87400" : "%230d8478");
  fill(
    "problem-list",
    problems.length ? make("ul", "", problems.map(showProblem)) : make("p", "calm", make("span", "sign", "✔"), make("span", "", calm)),
  );
  // Update only on a change, so that screen readers do not repeat it every two seconds.
  const told = problems.length ? counted(problems.length, "problem") + ": " + visible(problems[0].text) : "no problems";
  if (at("told").textContent !== told) at("told").textContent = told;
};
