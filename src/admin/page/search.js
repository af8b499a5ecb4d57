// What `tidegate why` shows, for a client id, a certificate, an address or a user name.

const ENDED_SHOWN = 2;
const bare = address => address.replace(/:\d+$/, "").replace(/^\[(.*)\]$/, "$1");
const banButton = address => button("Ban " + address, "ban", { address });
const article = (tone, words, head, ...parts) => make("article", "story", make("h3", "", verdict(tone, words), " ", ...head), ...parts);
const when = (ms, seconds) => (ms ? time(ms) + ", " : "") + span(seconds) + " ago";
const story = client => {
  const { ended, connack, ban: nameBan } = client;
  const named = (what, name) => name ? [", " + what + " ", foreign(name)] : [];
  const facts = [
    [
      "ended",
      ended &&
      [
        when(ended.at_ms, ended.ago_s) + ": " + reasonWords(ended.reason) + " (",
        code(ended.reason),
        ")",
        connack && ", CONNACK 0x" + connack.toString(16).padStart(2, "0") + " " + codeWords(connack),
        ended.error && [": ", foreign(ended.error)],
      ].flat(),
    ],
    ["ban", nameBan && ["its " + nameWords(nameBan.kind) + " ", foreign(nameBan.name), " is banned"]],
    ["began", client.began_at_ms && time(client.began_at_ms)],
    ["client", [
      "MQTT " + (client.protocol || "unknown"),
      client.tls && ", " + client.tls,
      client.session === "kept" && ", persistent session",
      client.will && client.will !== "none" && ", " + client.will + " will",
      ...named("user", client.user),
      ...named("certificate", client.common_name),
      ...named("serial", client.serial),
      ...named("unverified certificate", client.unverified_common_name),
      ...named("unverified serial", client.unverified_serial),
      ...named("asked for", client.server_name),
    ]],
    ["tried", client.tried.length && foreign(client.tried.join(", "))],
    ["broker", client.endpoint && [code(client.endpoint), " of pool " + client.pool + ", answered after " + client.join_ms + " ms"]],
    ["rule", client.rule && foreign(client.rule)],
    ["pool", client.instead_of && client.pool + " is the fallback of " + client.instead_of + ", which took no clients"],
    ["why", client.why && foreign(client.why)],
    ["split", client.split && foreign(client.split)],
    ["stalled", client.stalled && "messages wait for it, and it does not read them"],
    ["quiet", !ended && "for " + span(client.quiet_s) + (client.keep_alive_s ? ", keep-alive " + client.keep_alive_s + " s" : "")],
    ["quiet", ended && client.last_byte_at_ms && "since " + time(client.last_byte_at_ms)],
    [
      "will",
      ended && ended.will_in_s !== null && "held: its broker publishes it in " + span(ended.will_in_s) + ", unless the client comes back",
    ],
    [
      "bytes",
      bytes(client.from_client_bytes) + " from it, " + bytes(client.to_client_bytes) + " to it, " + bytes(client.bytes_per_s) +
      " a second on average",
    ],
  ];
  return article(
    ended ? "soft" : "ok",
    ended ? "ended" : "connected",
    [
      client.client_id ? foreign(client.client_id) : "a client without an id",
      soft(" from ", code(client.address), ", on " + client.instance + " by listener " + client.listener + ", for " + span(client.age_s)),
    ],
    make(
      "dl",
      "facts",
      facts.filter(([, fact]) => fact).map(([name, fact]) => make("div", "", make("dt", "", name), make("dd", "", fact))),
    ),
    mayWrite &&
      make(
        "div",
        "actions",
        !ended && client.client_id && button("Disconnect", "kick", { name: client.client_id }),
        nameBan && button("Unban " + nameWords(nameBan.kind), "unbanName", nameBan),
        banButton(bare(client.address)),
      ),
  );
};
const refusalStory = refusal =>
  article(
    "bad",
    "refused",
    [
      code(refusal.address),
      soft(
        (refusal.count > 1 ? " " + count(refusal.count) + " times within " + span(refusal.first_ago_s) : " once") + " by listener " +
          refusal.listener + " on " + refusal.instance +
          ", last " + when(refusal.last_at_ms, refusal.last_ago_s),
      ),
    ],
    make(
      "p",
      "",
      reasonWords(refusal.reason) + " (",
      code(refusal.reason),
      refusal.ban ? "), by the ban of " : "). ",
      refusal.ban ? code(refusal.ban) : refusal.reason === "banned" ? "The ban is over." : prose((REASONS[refusal.reason] || [])[1] || ""),
    ),
    mayWrite &&
      make("div", "actions", refusal.ban ? button("Unban " + refusal.ban, "unban", { address: refusal.ban }) : banButton(refusal.address)),
  );

// Since when all instances remember ended connections.
const memoryNote = memory => {
  const since = Math.max(0, ...memory.map(reach => reach.since_ms)), frequent = Math.max(0, ...memory.map(reach => reach.frequent_since_ms));
  return since && make(
    "p",
    "soft",
    "Ended connections are remembered since " + time(since),
    frequent > since && ", frequent ones of a client or address since " + time(frequent),
    ". The access log has earlier ones.",
  );
};
const showFound = (name, answers) => {
  const clients = answers.flatMap(answer => answer.clients),
    refused = answers.flatMap(answer => answer.refused || []),
    live = clients.filter(client => !client.ended).length;
  // Limit the ended connections per client and reason, because one that is closed every second would fill the screen.
  const ends = new Map(), rivals = new Map(), stories = [];
  for (const client of clients) {
    const { client_id: id, ended, rival, unverified_common_name: claimed } = client;
    if (rival) rivals.set(id, rival);
    const who = id || (claimed ? "unverified certificate " + claimed : client.common_name || "a client without an id");
    const end = ended && ended.reason + " " + who, alike = [...ends.get(end)?.alike || [], client];
    if (ended) ends.set(end, { who, alike });
    if (alike.length <= ENDED_SHOWN) stories.push(story(client));
  }
  const silent = new Set(answers.flatMap(answer => silentOnes(answer.members || [])));
  at("found").replaceChildren(
    make(
      "div",
      "",
      make(
        "div",
        "head",
        make("h2", "", foreign(name, 80)),
        soft(
          counted(live, "connection") + ", " + count(clients.length - live) + " ended lately, " + (refused.length ? "" : "not ") +
            "refused before a broker",
        ),
        button("Close", "forget"),
      ),
      [...rivals].map(([id, rival]) =>
        make(
          "p",
          "notice warn",
          "Two clients use client id ",
          foreign(id),
          ", and the broker closes the one when the other comes: " + rival + " is one.",
        )
      ),
      refused.map(refusalStory),
      stories,
      [...ends.values()].filter(({ alike }) => alike.length > ENDED_SHOWN).map(({ who, alike }) =>
        make(
          "p",
          "soft",
          foreign(who),
          ": " + count(alike.length - ENDED_SHOWN) + " more before that: " + reasonWords(alike[0].ended.reason),
          alike.slice(ENDED_SHOWN).flatMap(({ ended, age_s }) => [make("br"), when(ended.at_ms, ended.ago_s) + ", after " + span(age_s)]),
        )
      ),
      !clients.length && !refused.length &&
        make("p", "", "No matching client is connected, or among the last that left or were refused."),
      answers.some(answer => answer.is_cut || answer.cursor) &&
        make("p", "soft", prose("There are more: `tidegate clients` shows those that are connected, and the access log the others.")),
      memoryNote(answers.flatMap(answer => answer.memory || [])),
      silent.size && make("p", "warn", listed([...silent]) + " did not answer."),
    ),
  );
};
// `kind` is known for names that the page itself shows; what an operator types may be any of them.
const search = async (text, kind) => {
  // tidegate stores no more of a client id than this.
  const name = [...text].slice(0, 256).join("");
  const either = path("clients", name) + "?tier", user = "clients?" + query({ tier: true, user: name });
  at("wanted").value = name;
  at("found").hidden = false;
  at("found").textContent = "Asking all instances …";
  try {
    const [first, second] = await Promise.all(
      ({ client_id: [either + "&id"], address: [either], unverified_cn: [either], user: [user] }[kind] || [either, user]).map(one => get(one)),
    );
    // Both answers have a client whose user name equals its client id or common name.
    const socket = client => [client.instance, client.listener, client.address].join(" "), found = new Set(first.clients.map(socket));
    if (second) second.clients = second.clients.filter(client => !found.has(socket(client)));
    showFound(name, second ? [first, second] : [first]);
  } catch (error) {
    at("found").textContent = error.message;
  }
  at("found").scrollIntoView({ block: "nearest" });
};
