// 1. Is something wrong, and what?

const SECTIONS = {
  brokers: "Brokers",
  instances: "Instances",
  timeline: "Last 24 hours",
  busiest: "Busiest clients",
  orders: "Overrides and bans",
  listeners: "Listeners",
};
const problemOf = (level, section, text, advice = "") => ({ level, section, text, advice, instance: "", for_s: null });

// Problems that stand above the tables.
const PROBLEMS_SHOWN = 3;
let showsAllProblems = false;

// From /readyz, which needs no token. Used while the page is locked, and for instances without a list of problems.
const ownProblems = ready =>
  ready.pools_without_endpoint.map(pool =>
    problemOf("error", "brokers", "pool " + pool + " has no working broker: its clients are refused")
  );
const silentOnes = members => members.filter(reply => !reply.answered).map(reply => reply.member);

// Text between backquotes is a command.
const prose = text => beginning(text, 500).split("`").map((part, index) => part && (index % 2 ? code(visible(part)) : foreign(part)));
const showProblem = problem => {
  const isError = problem.level === "error", target = SECTIONS[problem.section];
  const facts = [problem.instance && "seen by " + problem.instance, problem.for_s !== null && "for " + span(problem.for_s)];
  const item = make(
    "li",
    isError ? "error" : "hint",
    make("span", "level", isError ? "Error" : "Warning"),
    make(
      "div",
      "",
      make("p", "sentence", foreign(problem.text, 240)),
      make(
        "p",
        "advice",
        prose(problem.advice),
        soft([problem.advice && " ", ...facts].filter(Boolean).join(" · "), target && [" → ", Object.assign(make("a", "", target), { href: "#" + problem.section })]),
      ),
    ),
  );
  item.dataset.key = problem.level + beginning(problem.text, 300);
  return item;
};
// `down` has the addresses of the brokers that are down. Their problem may be folded away, or be a summary, so they get a line of their own.
const showProblems = (problems, calm, note, down = []) => {
  const shown = showsAllProblems ? problems : problems.slice(0, PROBLEMS_SHOWN);
  const areNamed = down.every(address => shown.some(problem => problem.text.startsWith("broker " + address + " ")));
  const errors = problems.filter(problem => problem.level === "error").length, more = problems.length - PROBLEMS_SHOWN;
  at("icon").href = at("icon").href.replace(/%23\w{6}/, errors ? "%23c62f20" : problems.length ? "%23b87400" : "%230d8478");
  fill(
    "problem-list",
    problems.length
      ? make("ul", "", shown.map(showProblem))
      : make("p", "calm", make("span", "sign", "✔"), make("span", "", calm)),
    !areNamed && make("p", "more bad", counted(down.length, "broker") + " down or failing: " + listed(down)),
    more > 0 && make("p", "more", button(showsAllProblems ? "Show fewer" : "Show " + more + " more", "more", {}, "plain")),
    note && make("p", "more soft", note),
  );
  // Update only on a change, so that screen readers do not repeat it every two seconds.
  const told = problems.length ? counted(problems.length, "problem") + ": " + visible(problems[0].text) : "no problems";
  if (at("told").textContent !== told) at("told").textContent = told;
};
