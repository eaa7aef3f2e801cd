// The types that the scripts of web/ share. Those of the API come from the node's OpenAPI document.

import type { components, paths } from "../clients/typescript/src/schema.js";

type Json<Response> = Response extends { content: { "application/json": infer Body } } ? Body : never;

declare global {
  type Api = components["schemas"];
  type Paths = paths;

  /** The JSON of a successful answer. */
  type Answer<Path extends keyof paths, Method extends keyof paths[Path]> =
    paths[Path][Method] extends { responses: infer Responses } ? Json<Responses[keyof Responses & (200 | 201 | 202)]> : never;

  /** The content of an element. A string is always text. Null, undefined and booleans are left out. */
  type Child = Node | string | number | boolean | null | undefined | Child[];

  type Query = Record<string, string | number | boolean | null | undefined>;

  interface CallOptions {
    /** Replaces the parameter of the path. */
    id?: string | number;
    query?: Query;
    body?: unknown;
    headers?: Record<string, string>;
    /** Ends the call when the user leaves the screen. Writes have none. */
    signal?: AbortSignal;
    timeoutMs?: number;
  }

  /** One visit of a screen. */
  interface View {
    /** The query of the URL's fragment. */
    params: URLSearchParams;
    signal: AbortSignal;
  }

  /** One entry of the navigation. */
  interface ConsoleScreen {
    path: string;
    title: string;
    /** The key needs one role of each list. */
    needs: string[][];
    render(view: View): Child;
  }
}
