// 6. Which runtime overrides and bans are active?  7. Which listeners are open?

const BANS_SHOWN = 50;
const ends = seconds => seconds === null ? "until it is revoked" : "for another " + span(seconds);
const showOrders = (drains, bans, names) => {
  const by = order => make("div", "", span(order.age_s) + " ago", line("by " + order.by));
  const rows = drains.map(
    drain => [
      drain.order + drain.endpoint + drain.pool,
      make("strong", "", drain.order),
      make(
        "div",
        "",
        code(drain.endpoint),
        drain.by_name && line("follows " + visible(drain.name || "its name")),
        line((drain.known ? "pool " : "not now in pool ") + drain.pool),
      ),
      by(drain),
      ends(drain.left_s),
      foreign(drain.reason),
      mayWrite && drain.order === "drain" && button("Undrain", "undrain", { address: drain.endpoint, pool: drain.pool }),
    ],
  );
  rows.push(
    ...bans.slice(0, BANS_SHOWN).map(
      ban => [
        ban.cidr,
        make("strong", "", (ban.automatic ? "automatic ban" : "ban") + (ban.exempt_on?.length ? ", but allow_file exempts" : "")),
        code(ban.cidr),
        by(ban),
        ends(ban.left_s),
        foreign(ban.reason),
        mayWrite && button("Unban", "unban", { address: ban.cidr }),
      ],
    ),
    ...names.slice(0, BANS_SHOWN).map(
      nameBan => [
        nameBan.kind + " " + nameBan.name,
        make("strong", "", "ban"),
        make("div", "", foreign(nameBan.name), line(nameWords(nameBan.kind))),
        by(nameBan),
        ends(nameBan.left_s),
        foreign(nameBan.reason),
        mayWrite && button("Unban", "unbanName", { kind: nameBan.kind, name: nameBan.name }),
      ],
    ),
  );
  const allBans = bans.length + names.length, shownBans = rows.length - drains.length;
  tell("orders", rows.length ? count(drains.length + allBans) + " active" : "none");
  fill(
    "order-list",
    rows.length
      ? table("Overrides and bans", [["override", "verdict"], ["broker or address"], ["since"], ["active"], ["reason", "why"], ["", "acts"]], rows)
      : make("p", "soft", "No drains, no changed weights or limits, and no bans."),
    allBans > shownBans
      ? make("p", "soft", prose("The first " + shownBans + " of " + count(allBans) + " bans; `tidegate bans` lists all."))
      : "",
  );
  at("ban").hidden = !mayWrite;
  at("reader").hidden = mayWrite;
};

const showJobs = jobs =>
  fill(
    "job-list",
    jobs.length
      ? table(
        "Connections that are being closed",
        [["closing", "verdict"], ["instance"], ["closed"], ["left"], ["state", "why"]],
        jobs.map(job => [
          [job.instance, job.cause, job.pool, job.target].join(),
          make("div", "", make("strong", "", job.cause.replace(/^level/, "rebalance")), " ", foreign(job.target || ""), job.pool && line("pool " + job.pool)),
          foreign(job.instance),
          count(job.closed),
          count(job.left),
          (job.phase === "closing" ? "up to " + count(job.rate) + " a second" : job.phase) + ", for " + span(job.age_s) + (job.why ? "; " + job.why : ""),
        ]),
      )
      : "",
  );

const USUAL = ["client_closed", "health_check", "client_error"];
const showListeners = listeners => {
  tell("listeners", counted(listeners.reduce((sum, listener) => sum + listener.open, 0), "client") + " here");
  fill(
    "listener-list",
    table(
      "Listeners",
      [["listener"], ["address"], ["pool"], ["open"], ["accepted"], ["closed most often", "why"]],
      listeners.map(listener => {
        const closed = Object.entries(listener.closed).filter(([reason, number]) => number && !USUAL.includes(reason)).sort((
          [, a],
          [, b],
        ) => b - a).slice(0, 3);
        return [
          listener.name,
          make("div", "", make("strong", "", foreign(listener.name)), line(listener.protocol + (listener.tls ? ", TLS" : ""))),
          code(listener.bind),
          foreign(listener.pool),
          make("div", "", count(listener.open), share(listener.open, listener.max_connections)),
          count(listener.accepted),
          closed.map(([reason, number]) => make("div", "", count(number) + " × ", reasonWords(reason))),
        ];
      }),
    ),
  );
};
