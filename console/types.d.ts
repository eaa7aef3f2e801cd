// The types that the scripts of web/ share. Those of the API come from the node's OpenAPI document.

import type { components, paths } from "../clients/typescript/src/schema.js";

type JsonOf<Response> = Response extends { content: { "application/json": infer Body } } ? Body : never;

declare global {
  type Api = components["schemas"];
  type Paths = paths;

  /** The JSON of a successful answer. */
  type Answer<Path extends keyof paths, Method extends keyof paths[Path]> =
    paths[Path][Method] extends { responses: infer Responses } ? JsonOf<Responses[keyof Responses & (200 | 201 | 202)]> : never;

  /** A JSON value whose type is known only at run time, such as a member that a generated form edits. */
  type Json = any;

  /** An entity of any kind. */
  type Entity = { id: string; name: string; status: string; revision: number; updatedAt: string } & Record<string, Json>;

  /** The part of JSON Schema that the node's OpenAPI document uses. */
  interface JsonSchema {
    $ref?: string;
    type?: string;
    title?: string;
    description?: string;
    default?: Json;
    enum?: string[];
    pattern?: string;
    minimum?: number;
    maximum?: number;
    anyOf?: JsonSchema[];
    oneOf?: JsonSchema[];
    items?: JsonSchema;
    properties?: Record<string, JsonSchema>;
    additionalProperties?: JsonSchema | false;
    required?: string[];
    "x-order"?: string[];
  }

  /** A value that a control reads and writes. `undefined` stands for a member that is not set. */
  interface Binding {
    get(): Json;
    set(value: Json): void;
    /** Identifies the value, so that an error of the API finds its field. */
    readonly pointer: string;
  }

  /** The content of an element. A string is always text. Null, undefined and booleans are left out. */
  type Child = Node | string | number | boolean | null | undefined | Child[];

  type Options = [value: string, text: string][];

  type Query = Record<string, string | number | boolean | null | undefined>;

  interface CallOptions {
    /** Replaces the parameter of the path. */
    id?: string | number;
    query?: Query;
    body?: unknown;
    /** A body of NDJSON, instead of `body`. */
    lines?: string;
    /** A body with files, instead of `body`. */
    form?: FormData;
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
    /** The entities that this visit has loaded to show their names. */
    cache: Map<string, Promise<Json>>;
    /** Names the thing that the page shows. The screen's title then becomes a breadcrumb. */
    name(title: string, badge?: Child): void;
    /** Sets the buttons beside the page's title. */
    actions(...buttons: Child[]): void;
  }

  /** A screen of the Studio. */
  interface ConsoleScreen {
    path: string;
    title: string;
    /** The key needs one role of each list. */
    needs: string[][];
    render(view: View): Child;
  }
}
