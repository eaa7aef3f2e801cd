// The form of a tree model: the upload of its file, what the node found in it, and the expressions of its features.

import { DRAFT, Problem, SLOW_TIMEOUT_MS, call, may, orNull } from "../lib/api.js";
import { cached, openApi } from "../lib/catalog.js";
import { Cursor, checkbox, group, labeled, textInput, tokens } from "../lib/controls.js";
import { button, details, facts, field, h, hint, linkButton, notice, p, row, show } from "../lib/dom.js";
import { capitalized, count, factor } from "../lib/format.js";
import { fields, memberField, objectFields } from "../lib/schema-form.js";
import { failure, output, region } from "../lib/widgets.js";

/** @typedef {import("./draft.js").Part} Part */

export const MODELS = "algorithm-models";
const TREES = "boosted_trees";
/** @type {Record<string, string>} */
const LIBRARIES = { lightgbm: "LightGBM", xgboost: "XGBoost" };

export const importButton = () => may(DRAFT) && linkButton("Import model", MODELS, { new: true, import: true });

export const blankTrees = () => ({ modelType: TREES, config: {} });

/** Resolves to null for a file that the node has dropped. @type {(view: View, hash: string) => Promise<Api["ModelFile"] | null>} */
const getFile = (view, hash) => cached(view, `model-files/${hash}`, () => call("get", "/api/v1/model-files/{hash}", { id: hash }).catch(orNull));

/** @param {Api["ModelFile"]} file */
const sizeOf = ({ trees, leaves }) => `${count(trees, "tree")} of up to ${leaves} leaves`;

/** Describes a file in one line. The start of its hash tells two files of the same size apart. @type {(view: View, hash: string) => HTMLElement} */
export function fileSummary(view, hash) {
  const element = h("span", { "aria-busy": "true" }, "…");
  getFile(view, hash)
    .then(
      (file) =>
        file
          ? `${LIBRARIES[file.library]} (${file.objective}), ${sizeOf(file)}, ${count(file.featureNames.length, "feature")}`
          : "A file that is no longer stored",
      () => "A file whose description did not load",
    )
    .then((text) => (show(element, text, " ", h("small", { title: hash }, hash.slice(0, 8))).ariaBusy = null));
  return element;
}

/** @param {Api["ModelFile"] & Partial<Api["UploadedModelFile"]>} file */
function fileFacts(file) {
  const { library, objective, isProbability, check, warnings = [] } = file;
  /** @type {[Child, Child][]} */
  const checked = check
    ? [
        ["Check", `Passed on ${count(check.rows, "row")}. The largest difference from the trainer is ${check.largestDifference.toExponential(1)}.`],
        ["Mean score", factor(check.meanScore)],
      ]
    : [];
  return [
    facts([
      ["Library", LIBRARIES[library]],
      ["Objective", `${objective} (${isProbability ? "a probability" : "not a probability"})`],
      ["Size", sizeOf(file)],
      ...checked,
    ]),
    warnings.length > 0 &&
      notice(
        "warn",
        warnings.map((warning) => p(warning)),
      ),
  ];
}

/** Returns the features that a refusal names as lacking an expression. @type {(error: unknown, file: File) => Promise<string[]>} */
async function unmapped(error, file) {
  const faults = error instanceof Problem ? (error.document.errors ?? []) : [];
  if (faults.some(({ detail }) => detail.startsWith("has no feature names"))) {
    // Both libraries number the features of an array.
    const [, last, amount] = /max_feature_idx=(\d{1,3})\b|num_feature\D+(\d{1,3})/.exec(await file.text()) ?? [];
    return Array.from({ length: last ? Number(last) + 1 : Number(amount) }, (_, index) => `${last ? "Column_" : "f"}${index}`);
  }
  return faults.flatMap(({ pointer }) => /^\/options\/features\/(.+)/s.exec(pointer)?.[1].replaceAll("~1", "/").replaceAll("~0", "~") ?? []);
}

/**
 * Uploads a file. The node wants an expression for each feature, so those that need one get a constant, which the result leaves out.
 * @type {(file: File, check: File | undefined, options: object, blanks?: string[]) => Promise<Api["UploadedModelFile"]>}
 */
async function upload(file, check, options, blanks = []) {
  const form = new FormData();
  form.set("file", file);
  if (check) form.set("check", check);
  form.set("options", JSON.stringify({ ...options, features: Object.fromEntries(blanks.map((name) => [name, "0"])) }));
  try {
    const uploaded = await call("post", "/api/v1/model-files", { form, query: { wait: "all" }, timeoutMs: SLOW_TIMEOUT_MS });
    for (const name of blanks) delete uploaded.features[name];
    return uploaded;
  } catch (error) {
    const more = (await unmapped(error, file)).filter((name) => !blanks.includes(name));
    if (!more.length) throw error;
    return upload(file, check, options, [...blanks, ...more]);
  }
}

/** The upload of one form. It outlasts a redraw of the form, and a visit to another page. */
class Upload {
  /** Shows the state in the newest drawing of the form. */
  changed = () => {};
  file = this.#input();
  check = this.#input(".csv");
  options = new Cursor({ value: {}, pointer: "options", changed: () => this.#reset() });
  /** @type {Api["UploadedModelFile"] | undefined} */
  result;
  /** @type {unknown} */
  error;
  /** Identifies the newest upload while it runs. @type {object | undefined} */
  running;

  /** @param {Part} part */
  constructor(part) {
    this.part = part;
    /** The config to return to if no file is chosen. */
    this.original = { ...part.value.config };
  }

  get chosen() {
    return this.file.files?.[0];
  }

  /** @param {string} [accept] */
  #input(accept) {
    const input = h("input", { type: "file", accept, onchange: () => this.run(), oncancel: () => this.run() });
    // Otherwise choosing the same file again, after correcting it, would send no event.
    input.addEventListener("click", () => (input.value = ""));
    return input;
  }

  /** Forgets the last result, so that the form cannot save a file other than the one that it shows. */
  #reset() {
    const config = this.part.cursor.at("config");
    if (!this.chosen && config.at("file").get() !== this.original.file) config.set({ ...config.get(), features: undefined, ...this.original });
    config.at("file").set(this.chosen ? undefined : this.original.file);
    this.result = this.error = this.running = undefined;
    this.changed();
  }

  async run() {
    this.#reset();
    if (!this.chosen) return;
    const own = (this.running = {});
    this.changed();
    const [result, error] = await upload(this.chosen, this.check.files?.[0], this.options.get()).then(
      (uploaded) => [uploaded],
      (reason) => [undefined, reason],
    );
    if (own !== this.running) return;
    Object.assign(this, { result, error, running: undefined });
    const { modelType, config } = this.part.value;
    if (result && modelType === TREES) {
      const known = new Map([result.features, this.original.features, config.features].flatMap((some) => Object.entries(some ?? {})));
      const features = Object.fromEntries([...known].filter(([name]) => result.featureNames.includes(name)));
      this.part.cursor.at("config").set({ file: result.file, features, calibrate: Boolean(config.calibrate) && result.isProbability });
    }
    this.changed();
  }
}

/** @type {WeakMap<Part, Upload>} */
const uploads = new WeakMap();

/** Returns the reason of a refused upload, without the flags of the command line. @param {unknown} error */
function refusal(error) {
  const [fault] = error instanceof Problem ? (error.document.errors ?? []) : [];
  if (!fault || !["/file", "/check"].includes(fault.pointer)) return failure(error);
  const detail = fault.detail.replace(/--([a-z-]+)(?: \(\w+\))?/g, (_, flag) => `the option "${capitalized(flag.replaceAll("-", " "))}"`);
  const subject = fault.pointer === "/file" ? "The model file" : detail.startsWith("line") ? "Check rows," : "The file of check rows";
  return notice("bad", p(`${subject} ${detail.replace(/\.?$/, ".")}`));
}

/** @type {(config: Cursor, file: Api["ModelFile"]) => Child} */
function featureFields(config, { featureNames, categories, isProbability }) {
  const feature = (/** @type {string} */ name) => {
    const cursor = config.at("features", name);
    const element = labeled(
      cursor,
      name,
      textInput(cursor, { required: true, class: "code" }),
      Object.hasOwn(categories, name) && `${categories[name]} categories`,
    );
    element.dataset.pointer = `${config.pointer}/features/${name.replaceAll("~", "~0").replaceAll("/", "~1")}`;
    return element;
  };
  const help = "The expression that gives each feature its value in a decision, such as customer.age, offer.margin or context.page.";
  return [
    group(config.at("features"), "Features", h("small", {}, help), fields(featureNames.map(feature))),
    isProbability && checkbox(config.at("calibrate"), "Calibrate", "Corrects each offer's propensity to match the offer's observed outcomes."),
  ];
}

/** @type {(view: View, part: Part) => Child} */
function treeFields(view, part) {
  const [state, config] = [uploads.get(part) ?? new Upload(part), part.cursor.at("config")];
  const [found, status, mapping] = [h("div"), output(), h("div")];
  const again = button("Check again", () => state.run());
  uploads.set(part, state);
  state.changed = () => {
    const [hash, { chosen, result, error, running }] = [config.at("file").get(), state];
    /** @type {(draw: (file: Api["ModelFile"]) => Child) => Child} */
    const stored = (draw) => hash && region(view, async () => getFile(view, hash).then((file) => file && draw(file)));
    state.file.setCustomValidity(hash ? "" : chosen ? "This file has not passed the check." : "Choose a file.");
    // This event removes the field's error.
    if (hash) state.file.dispatchEvent(new Event("input", { bubbles: true }));
    again.hidden = !chosen || Boolean(hash);
    show(found, !result && stored(fileFacts));
    show(
      status,
      running ? h("p", { class: "soft", "aria-busy": "true" }, "Checking the file…") : error ? refusal(error) : result && fileFacts(result),
    );
    show(mapping, result ? featureFields(config, result) : stored((file) => featureFields(config, file)));
  };
  state.changed();
  const title = state.original.file ? "New model file" : "Model file";
  const inputs = fields(
    labeled(config.at("file"), title, state.file, "From save_model() of LightGBM or XGBoost. At most 32 MiB."),
    field("Check rows", state.check, "Optional. A CSV file with the features, and the trainer's result in the column score."),
  );
  // The option `categories` maps a feature's name to such a value.
  const value = (/** @type {Cursor} */ names) =>
    labeled(names, "Category names", tokens(names, { isRequired: true }), "In the order of their codes.");
  const options = details(
    "Training options",
    hint("Facts about the training that the file does not contain. Most models need none."),
    objectFields({ view, custom: { value } }, openApi.components.schemas.FileOptions, state.options, { without: ["features"] }),
  );
  return h("div", { class: "wide" }, group(config, "File", found, may(DRAFT) && [inputs, status, options, row(again)]), mapping);
}

/**
 * Returns the control of a model's `config`. Only that of a tree model is not generated.
 * @type {(view: View, part: Part) => (cursor: Cursor, schema: JsonSchema) => Child}
 */
export const modelConfig = (view, part) => (cursor, schema) =>
  part.value.modelType === TREES ? treeFields(view, part) : memberField({ view }, "config", schema, cursor, true);
