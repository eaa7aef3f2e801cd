/** The typed methods for profiles, redemptions and the decision log. Retries and the choice of a node are those of `Client.call`. */

import type { Client, Schema } from "./index.js";

/** Seconds that a follower of the decision log waits when it is up to date. */
const POLL_EVERY = 1;
const PROFILE = "/api/v1/profiles/{customerId}";

/** The `RedemptionAnswer` of a call that has done what it asked for. */
export interface Accepted {
  valid: true;
  offerId: string;
  terms: Schema<"DiscountTerms">;
  /** The end of a hold. Absent if the offer has no limit to hold. */
  expiresAt?: string;
  /** True if the order was already redeemed or refunded, perhaps by an earlier try of the same call. */
  repeat?: boolean;
}

/** The `RedemptionAnswer` for a code that cannot be used. */
export interface Refused {
  valid: false;
  reason: "invalid" | "expired" | "already_applied" | "minimum_not_met" | "user_ineligible" | "usage_limit_reached";
  /** An English sentence that explains the refusal. */
  message: string;
  /** Present after too many wrong codes. */
  retryAfterSeconds?: number;
}

/** The answer about a promotion code. Test `valid` before you read any other member. */
export type Verdict = Accepted | Refused;

/** `Client.profiles`. Every method throws `Problem`. */
export class Profiles {
  readonly #client: Client;

  constructor(client: Client) {
    this.#client = client;
  }

  /** Returns a customer's profile. An unknown customer is a `Problem` with the status 404. */
  get(customerId: string): Promise<Schema<"Profile">> {
    return this.#client.call("get", PROFILE, { params: { path: { customerId } } });
  }

  /** Replaces all attributes, all segments or both, and returns the profile. An omitted part stays as it is. */
  put(customerId: string, body: Schema<"PutProfile">): Promise<Schema<"Profile">> {
    return this.#client.call("put", PROFILE, { body, params: { path: { customerId } } });
  }

  /** Changes single attributes and segments, and returns the profile. Null removes an attribute. With a key, a retry changes nothing. */
  patch(customerId: string, body: Schema<"PatchProfile">, { idempotencyKey }: { idempotencyKey?: string } = {}): Promise<Schema<"Profile">> {
    return this.#client.call("patch", PROFILE, { body, params: { path: { customerId }, header: { "Idempotency-Key": idempotencyKey } } });
  }

  /** Erases a customer's profile, traces and log records. Succeeds also for an unknown customer. */
  async delete(customerId: string): Promise<void> {
    await this.#client.call("delete", PROFILE, { params: { path: { customerId } } });
  }

  /** Merges the profile `body.from` into that of `customerId`, and returns the result. */
  merge(customerId: string, body: Schema<"MergeProfile">): Promise<Schema<"Profile">> {
    return this.#client.call("post", `${PROFILE}/merge`, { body, params: { path: { customerId } } });
  }
}

/** `Client.redemptions`. A refused code is a {@link Verdict} whose `valid` is false. `Problem` is thrown only if there is no verdict. */
export class Redemptions {
  readonly #client: Client;

  constructor(client: Client) {
    this.#client = client;
  }

  /** Says whether the customer could use the code now. Takes nothing. */
  check(cart: Schema<"Redemption">): Promise<Verdict> {
    return this.#step("check", cart);
  }

  /** Reserves the code for the cart until `expiresAt`. Another call renews the hold. */
  hold(cart: Schema<"Redemption">): Promise<Verdict> {
    return this.#step("hold", cart);
  }

  /** Uses the code for an order. A repeated call is valid too, and counts once. */
  redeem(order: Schema<"Redemption"> & { orderId: string }): Promise<Verdict> {
    return this.#step("redeem", order);
  }

  /** Ends the cart's hold, if it has one. */
  release(cart: Schema<"Redemption">): Promise<Verdict> {
    return this.#step("release", cart);
  }

  /** Undoes an order's redemption. The order cannot use the code again. */
  refund(order: Schema<"Redemption"> & { orderId: string }): Promise<Verdict> {
    return this.#step("refund", order);
  }

  #step(step: "check" | "hold" | "redeem" | "release" | "refund", body: Schema<"Redemption">) {
    return this.#client.call("post", `/api/v1/redemptions/${step}`, { body }) as Promise<Verdict>;
  }
}

export interface DecisionLogOptions {
  /** Continues an earlier read with the same `customerId`. Without it, the log starts at `since`, or at its oldest record. */
  cursor?: string | null;
  /** A time, or a date in the tenant's time zone, such as `2026-06-01`. It is ignored with a `cursor`. */
  since?: Date | string;
  /** Reads only this customer's records. */
  customerId?: string;
  /** The maximum number of records in a page, up to 10,000. The default is 1,000. */
  pageSize?: number;
  /** Waits for new records instead of ending. */
  follow?: boolean;
}

/**
 * The result of `Client.decisionLog`: all records, including gaps, erasures and watermarks. One loop may read it at a time.
 * Iteration throws `Problem`. A new loop, also after an error or a `break`, continues at `cursor`.
 */
export class DecisionLog implements AsyncIterable<Schema<"DecisionLogRecord">> {
  /** The position from which no unhandled record is lost. It passes a page only when the loop asks for what follows the page. */
  cursor: string | undefined;
  readonly #client: Client;
  readonly #query: { from?: string; customerId?: string; limit?: number };
  readonly #follow: boolean;

  constructor(client: Client, { cursor, since, customerId, pageSize, follow = false }: DecisionLogOptions) {
    this.cursor = cursor ?? undefined;
    this.#client = client;
    this.#query = { from: since instanceof Date ? since.toISOString() : since, customerId, limit: pageSize };
    this.#follow = follow;
  }

  async *[Symbol.asyncIterator](): AsyncGenerator<Schema<"DecisionLogRecord">, void> {
    for await (const page of this.pages()) yield* page.items;
  }

  /** Yields whole pages. Store `nextCursor` with each page's results. A follower that is up to date gets an empty page every second. */
  async *pages(): AsyncGenerator<Schema<"DecisionLogPage">, void> {
    for (;;) {
      const page = await this.#client.call("get", "/api/v1/decision-log", { params: { query: { ...this.#query, cursor: this.cursor } } });
      yield page;
      this.cursor = page.nextCursor;
      if (!page.upToDate) continue;
      if (!this.#follow) {
        const nodes = page.unreachableNodes.join(", ");
        if (nodes) console.warn(`The decision log lacks the records of unreachable nodes (${nodes}). Continue from the cursor later.`);
        return;
      }
      await new Promise((resolve) => setTimeout(resolve, POLL_EVERY * 1000));
    }
  }
}
