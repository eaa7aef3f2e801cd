/** Calls a Proffer cluster. What is sent and what comes back is described in `schema.ts`. */

import createClient, { type Client as Fetching, type MaybeOptionalInit, type MethodResponse } from "openapi-fetch";
import type { PathsWithMethod, RequiredKeysOf } from "openapi-typescript-helpers";
import { DecisionLog, type DecisionLogOptions, Profiles, Redemptions } from "./resources.js";
import type { components, paths } from "./schema.js";

export type { Accepted, DecisionLog, DecisionLogOptions, Refused, Verdict } from "./resources.js";
export type { components, paths };

/** What a body or an answer looks like, by its name in the interface's document. */
export type Schema<Name extends keyof components["schemas"]> = components["schemas"][Name];

/** Seconds to the next try where the node does not say how long to wait. */
const RETRY_AFTER = 0.2;
/** Seconds for which a node that failed is asked only if all have failed. */
const AVOID_FOR = 5;
/** Seconds for a try, at most, if another node could take the call. A node that works gives up after two, and says so. */
const TRY_FOR = 3;
/** Paths for which a node takes more time than that. */
const LONG = RegExp("^(/api/v1/(attributes|batch-decisions|change-sets|decision-log|import|replay|what-if|schemas/[^/]+/rows)|/cluster/(backup|doctor|erasures))");
/** Customers in each of the two generations of leaders that a client remembers. */
const GENERATION_MAX = 50_000;
/** Paths that take `idempotencyKey` in the body. */
const KEY_IN_BODY: string[] = ["/api/v1/respond", "/api/v1/events"] satisfies (keyof paths)[];
/** Paths of writes that are safe to repeat without a key. */
const REPEATABLE = RegExp("^/api/v1/(redemptions/|profiles/[^/]+/merge$)");
/** Paths that a node answers with something else. */
const NOT_JSON: string[] = ["/api/v1/docs", "/cluster/backup", "/metrics"] satisfies (keyof paths)[];

/** Why a call was not answered as asked (RFC 9457). */
export class Problem extends Error {
  override readonly name = "Problem";
  /** The HTTP status; 0: there was no answer. */
  readonly status: number;
  /** Whether the same call may succeed later. */
  readonly retryable: boolean;
  /** Whether the call took effect. */
  readonly outcome: Schema<"Problem">["outcome"];

  constructor(
    /** The full problem document. Its `errors` lists the invalid fields. */
    readonly document: Schema<"Problem">,
    /** Seconds after which it is worth another try. */
    readonly retryAfter = RETRY_AFTER,
    /** Which of the client's URLs was asked. */
    readonly url = "",
  ) {
    super(`${document.status} ${document.title}: ${document.detail} (${url})`);
    this.status = document.status;
    this.retryable = document.retryable;
    this.outcome = document.outcome;
  }
}

type Method = "get" | "post" | "put" | "patch" | "delete";
type Init<Path extends keyof paths, M extends Method> = MaybeOptionalInit<paths[Path], M>;

/** One of the URLs that a client was given. */
interface Target {
  readonly url: string;
  /** The node that last answered there. */
  node?: string;
  avoidedUntil: number;
}

/** The URLs that a client was given, and the leaders that their answers have named. No other URL is ever chosen. */
class Nodes {
  readonly #targets: Target[];
  /** The leader of each customer. When the newer generation is full, the older one is dropped. */
  #newer = new Map<string, string>();
  #older = new Map<string, string>();
  #turn: number;

  constructor(urls: readonly string[]) {
    if (urls.length === 0) throw new RangeError("the list of URLs is empty; pass the URL of at least one node");
    for (const url of urls) {
      if (!isHttp(url)) throw new RangeError(`"${url}" is not a valid node URL; it must start with http:// or https://`);
    }
    this.#targets = urls.map((url) => ({ url: url.replace(/\/+$/, ""), avoidedUntil: 0 }));
    this.#turn = Math.floor(Math.random() * urls.length);
  }

  /** Returns the customer's leader, or else the next in turn. Calls about no customer stay with the first node that works. */
  choose(customer?: string): Target {
    const now = Date.now();
    const targets = this.#targets.filter((target) => target.avoidedUntil <= now);
    if (targets.length === 0) return this.#targets.reduce((one, other) => (other.avoidedUntil < one.avoidedUntil ? other : one));
    if (customer === undefined) return targets[0];
    const leader = this.#newer.get(customer) ?? this.#older.get(customer);
    return targets.find((target) => leader !== undefined && target.node === leader) ?? targets[this.#turn++ % targets.length];
  }

  /** Returns whether there is another URL that is not avoided. */
  hasOther(target: Target): boolean {
    return this.#targets.some((other) => other !== target && other.avoidedUntil <= Date.now());
  }

  learn(target: Target, customer: string | undefined, headers: Headers): void {
    const [node, leader] = [headers.get("Proffer-Node"), headers.get("Proffer-Leader")];
    if (this.#targets.length === 1 || customer === undefined || node === null || leader === null) return;
    target.node = node;
    if (this.#newer.size >= GENERATION_MAX) [this.#older, this.#newer] = [this.#newer, new Map()];
    this.#newer.set(customer, leader);
  }
}

export class Client {
  /** Reads, writes, merges and erases customer profiles. */
  readonly profiles: Profiles = new Profiles(this);
  /** The calls of a checkout with a promotion code. */
  readonly redemptions: Redemptions = new Redemptions(this);
  readonly #client: Fetching<paths>;
  readonly #nodes: Nodes;
  readonly #timeout: number;

  /**
   * `url`: one node, or several of one cluster. A call about a recent customer then goes to that customer's leader.
   * `timeout`: seconds for a call with all its tries.
   */
  constructor(url: string | readonly string[], key: string, { timeout = 10 } = {}) {
    this.#client = createClient<paths>({ headers: { "X-API-Key": key } });
    this.#nodes = new Nodes(typeof url === "string" ? [url] : url);
    this.#timeout = timeout;
  }

  /** Returns the offers for a customer (`POST /api/v1/recommend`). With a key, a retry gets the first answer. Throws {@link Problem}. */
  recommend(body: Schema<"Recommend">, { idempotencyKey }: { idempotencyKey?: string } = {}): Promise<Schema<"RecommendAnswer">> {
    return this.call("post", "/api/v1/recommend", { body, params: { header: { "Idempotency-Key": idempotencyKey } } });
  }

  /** Reports an outcome (`POST /api/v1/respond`). It needs a key, here or in the body. Throws {@link Problem}. */
  respond(body: Schema<"Respond">, { idempotencyKey }: { idempotencyKey?: string } = {}): Promise<Schema<"RespondAnswer">> {
    return this.call("post", "/api/v1/respond", { body, params: { header: { "Idempotency-Key": idempotencyKey } } });
  }

  /** Returns the decision log for `for await` (`GET /api/v1/decision-log`). It ends when it is up to date, unless `follow` is true. */
  decisionLog(options: DecisionLogOptions = {}): DecisionLog {
    return new DecisionLog(this, options);
  }

  /**
   * What is answered. A call is made again while the node says that this may help and nothing was done. If it may have been done, only where
   * twice is as good as once: for reads, redemptions and merges, and with an idempotency key in the headers or the body.
   * Throws {@link Problem}, or `RangeError` for a path parameter that is missing or that no URL can hold.
   */
  async call<M extends Method, Path extends PathsWithMethod<paths, M>, I extends Init<Path, M>>(
    method: M,
    path: Path,
    ...init: RequiredKeysOf<I> extends never ? [I?] : [I]
  ): Promise<MethodResponse<Fetching<paths>, M, Path, I>> {
    const [options] = init as unknown as [Options?];
    const { params, body } = options ?? {};
    checkPath(path, params?.path);
    const customer = member(params?.path, "customerId") ?? member(params?.query, "customerId") ?? member(body, "customerId");
    const hasKeyInBody = KEY_IN_BODY.includes(path) && member(body, "idempotencyKey") !== undefined;
    const deadline = Date.now() + this.#timeout * 1000;
    let mayRepeat = false;
    let earlier: Problem | undefined;
    for (;;) {
      const target = this.#nodes.choose(customer);
      const fetch = (request: Request) => {
        mayRepeat = request.method === "GET" || REPEATABLE.test(path) || hasKeyInBody || request.headers.has("Idempotency-Key");
        const left = deadline - Date.now();
        const mayCut = mayRepeat && !LONG.test(path) && this.#nodes.hasOther(target);
        return once(request, target.url, path, mayCut ? Math.min(left / 2, TRY_FOR * 1000) : left);
      };
      try {
        const { data, response } = await this.#client.request(method, path, ...([{ baseUrl: target.url, fetch, ...options }] as never));
        this.#nodes.learn(target, customer, response.headers);
        return data as never;
      } catch (error) {
        if (!(error instanceof Problem)) throw error;
        const problem = after(earlier, error);
        earlier = problem;
        const isOfNode = problem.document.type !== "about:blank";
        if (!isOfNode || problem.status >= 500) target.avoidedUntil = Date.now() + AVOID_FOR * 1000;
        const movesOn = !isOfNode && this.#nodes.hasOther(target);
        const pause = movesOn ? 0 : problem.retryAfter * 1000 * (1 + Math.random() / 2);
        const isHarmless = mayRepeat || problem.outcome === "notApplied";
        if (!(problem.retryable || movesOn) || !isHarmless || Date.now() + pause >= deadline) throw problem;
        await new Promise((resolve) => setTimeout(resolve, pause));
      }
    }
  }
}

/** The parts of a call that may name a customer. */
type Options = { params?: { path?: unknown; query?: unknown }; body?: unknown };

function member(members: unknown, name: string): string | undefined {
  const value = (members as Record<string, unknown> | undefined)?.[name];
  return typeof value === "string" ? value : undefined;
}

/** Without its id, a path would name the customer "{customerId}". And `fetch` resolves "." and "..", even if escaped, and so calls another route. */
function checkPath(path: string, values: unknown): void {
  for (const [, name] of path.matchAll(/{(\w+)}/g)) {
    const value = Object(values)[name];
    if ([undefined, null, "", ".", ".."].includes(value)) throw new RangeError(`the parameter ${name} cannot be ${JSON.stringify(value)}`);
  }
}

/** A refusal does not undo what an earlier try may have done. */
function after(earlier: Problem | undefined, problem: Problem): Problem {
  if (earlier === undefined || earlier.outcome === "notApplied" || problem.outcome === "applied") return problem;
  return new Problem({ ...problem.document, outcome: earlier.outcome }, problem.retryAfter, problem.url);
}

function isHttp(url: string): boolean {
  try {
    return /^https?:\/\//i.test(url) && new URL(url).host !== "";
  } catch {
    return false;
  }
}

/** Returns a successful answer. Throws {@link Problem}. */
async function once(request: Request, url: string, path: string, timeout: number): Promise<Response> {
  let answer: Response;
  let text: string;
  try {
    // A redirect would take the key to a URL that nobody listed.
    answer = await fetch(request, { redirect: "manual", signal: AbortSignal.timeout(Math.max(Math.ceil(timeout), 1)) });
    const isNoJson = answer.status === 204 || NOT_JSON.includes(path) || answer.headers.get("Content-Type") === "application/x-ndjson";
    if (answer.ok && isNoJson) return answer;
    text = await answer.text();
  } catch (error) {
    // Node.js says when no connection was made. A browser does not.
    const { cause } = error as { cause?: { code?: string; syscall?: string } };
    const isUnsent = cause?.code === "ECONNREFUSED" || cause?.syscall === "connect" || cause?.syscall === "getaddrinfo";
    throw new Problem({ ...unexplained(0, String(cause ?? error)), outcome: isUnsent ? "notApplied" : "unknown" }, RETRY_AFTER, url);
  }
  const document = parsed(text);
  if (answer.ok && document !== null) return new Response(text, answer);
  const seconds = answer.headers.get("Retry-After") ?? "";
  const retryAfter = /^\d+$/.test(seconds) ? Number(seconds) : RETRY_AFTER;
  throw new Problem(isProblem(document) ? document : unexplained(answer.status, answer.statusText), retryAfter, url);
}

function parsed(text: string): unknown {
  try {
    return JSON.parse(text);
  } catch {
    return null;
  }
}

/** Other servers send problem documents too, but not with all of these fields. */
function isProblem(document: unknown): document is Schema<"Problem"> {
  return ["title", "detail", "status", "retryable", "outcome"].every((name) => name in Object(document));
}

/** What is known when no node has answered, or something else has. What redirects or refuses a call has not passed it on. */
function unexplained(status: number, detail: string): Schema<"Problem"> {
  const title = status ? "Unexpected non-Proffer response" : "No response from the node";
  const retryable = [0, 502, 503, 504].includes(status);
  return { type: "about:blank", title, status, detail, retryable, outcome: status >= 300 && status < 500 ? "notApplied" : "unknown" };
}
