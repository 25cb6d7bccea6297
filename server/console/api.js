// Requests to the node that served the page.

/** The node's URL as the browser sees it, with any proxy sub-path and a trailing slash. Build every URL from it. */
export const ROOT = new URL("../", import.meta.url).href;

/** The console is interactive, so its deadline is longer than the default for reads. */
const DEADLINE_MS = 20_000;

/** Keeps a read off the list of readers, so that looking at a view does not make it appear to be in use. */
export const PREVIEW = { "Stoa-Preview": "true" };

export class Problem extends Error {
  /** @param {number} status 0 if nothing was answered. @param {string} detail
   * @param {Consequence[]} [consequences] Those that must be accepted. */
  constructor(status, detail, consequences = []) {
    super(detail);
    this.status = status;
    this.consequences = consequences;
  }
}

/** @type {Session} */
export const session = { who: null, roles: {}, signed_in: false, has_login: false };

/** @param {string} path Below /v1. @param {RequestInit} init */
export async function send(path, init = {}) {
  const headers = { "Stoa-Deadline-Ms": String(DEADLINE_MS), ...init.headers };
  const signal = AbortSignal.timeout(DEADLINE_MS + 5000);
  const answer = await fetch(`${ROOT}v1/${path}`, { ...init, headers, signal }).catch(() => {
    throw new Problem(0, "Check the network, or open the console on another node.");
  });
  if (answer.ok) return answer;
  const told = await answer.json().catch(() => ({}));
  throw new Problem(answer.status, told.detail ?? `The request failed with status ${answer.status}.`, told.consequences);
}

/** @param {string} path @param {RequestInit} [init] */
export const ask = async (path, init) => parseExact(await (await send(path, init)).text());

/** Parses JSON. Integers that JavaScript would round become strings, which the node also accepts. @param {string} text */
export function parseExact(text) {
  const exact = text.replace(/"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g, (token) =>
    /^-?\d+$/.test(token) && !Number.isSafeInteger(Number(token)) ? `"${token}"` : token,
  );
  return JSON.parse(exact);
}

/** @param {string} path @param {unknown} body @param {Record<string, string>} [headers] */
export const post = (path, body, headers) =>
  ask(path, { method: "POST", headers: { "Content-Type": "application/json", ...headers }, body: JSON.stringify(body) });

/** @param {Record<string, string>} values Empty ones are left out. */
export const query = (values) => String(new URLSearchParams(Object.entries(values).filter(([, value]) => value)));

/** @param {Record<string, string>} which */
export const exported = async (which) => (await send(`definitions?${query(which)}`)).text();

export const ownedProjects = () => Object.keys(session.roles).filter((project) => session.roles[project] === "owner");

/** A caller without any role also gets the forms, so that someone can create the first project of an empty catalog. */
export const mayDefine = () => ownedProjects().length > 0 || Object.keys(session.roles).length === 0;
