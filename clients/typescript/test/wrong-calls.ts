/** Calls that must fail type checking. Nothing runs them: `tsc` reports each expected error that does not occur. */

import type { Client, Schema } from "../src/index.js";

export async function wrong(proffer: Client, cart: Schema<"Redemption">) {
  // @ts-expect-error: no customer
  await proffer.recommend({ channel: "web" });
  // @ts-expect-error: a misspelled member
  await proffer.recommend({ customerId: "ann", chanel: "web" });
  // @ts-expect-error: a rank is a number
  await proffer.respond({ customerId: "ann", outcome: "click", rank: "1" });

  // @ts-expect-error: an id is a string
  await proffer.profiles.get(7);
  // @ts-expect-error: attributes are in `attributes`
  (await proffer.profiles.get("ann")).city;
  // @ts-expect-error: an attribute can have any type
  (await proffer.profiles.get("ann")).attributes.age satisfies number;
  // @ts-expect-error: only a patch adds segments
  await proffer.profiles.put("ann", { addSegments: ["new"] });
  // @ts-expect-error: the node would ignore the key
  await proffer.profiles.put("ann", {}, { idempotencyKey: "1" });
  // @ts-expect-error: segments are a list
  await proffer.profiles.patch("ann", { addSegments: "new" });
  // @ts-expect-error: the source is named `from`
  await proffer.profiles.merge("ann", "visitor");
  // @ts-expect-error: no id
  await proffer.profiles.delete(undefined);

  // @ts-expect-error: no cart
  await proffer.redemptions.hold({ customerId: "ann", code: "SALE" });
  // @ts-expect-error: no order
  await proffer.redemptions.redeem(cart);
  // @ts-expect-error: no order
  await proffer.redemptions.refund(cart);
  const verdict = await proffer.redemptions.check(cart);
  // @ts-expect-error: a refusal has no terms
  verdict.terms;
  // @ts-expect-error: no such reason
  verdict.valid || verdict.reason === "sold_out";

  // @ts-expect-error: a time is a Date or a string
  for await (const record of proffer.decisionLog({ since: 7 })) {
    // @ts-expect-error: an erasure has only the hash
    if (record.type === "erasure") record.customerId;
  }
}
