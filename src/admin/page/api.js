// Requests to this instance. The page contacts no other server.

const PATIENCE_MS = 5000;
let token = sessionStorage.getItem("token");
const ask = async (method, path, patience = PATIENCE_MS) => {
  // Headers consist of bytes: send the token in UTF-8, as in its file.
  const sent = token && String.fromCharCode(...new TextEncoder().encode(token));
  const headers = token ? { authorization: "Bearer " + sent } : {};
  const [answer, said] = await fetch(path, { method, cache: "no-store", headers, signal: AbortSignal.timeout(patience) })
    .then(async answer => [answer, await answer.json()])
    .catch(() => {
      throw new Error((selfName || "This instance") + " does not answer");
    });
  if (!answer.ok && path !== "readyz") {
    throw Object.assign(new Error(said.error || path + ": " + answer.status), { status: answer.status, hints: said.try || [] });
  }
  return said;
};
const get = (path, patience) => ask("GET", "api/v1/" + path, patience);
// Returns null for what the instance does not have, such as a name server.
const getIfKnown = (path, patience) =>
  get(path, patience).catch(error => {
    if (error.status === 404 || error.status === 400) return null;
    throw error;
  });
// For requests that query other members. Returns undefined on a timeout or failure.
const getLater = path =>
  getIfKnown(path, 3 * PATIENCE_MS).catch(error => {
    if (error.status === 401) throw error;
  });
const query = fields =>
  Object.entries(fields).filter(([, value]) => value).map(([key, value]) => key + (value === true ? "" : "=" + encodeURIComponent(value)))
    .join("&");
