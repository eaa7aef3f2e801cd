// A shop with three slots. This file asks Proffer for offers, checkout.js redeems a code, and panel.js explains what happens.

import { connect } from "/web/v1/proffer.js";

import { openCheckout } from "./checkout.js";
import { copyOf, find } from "./dom.js";
import * as panel from "./panel.js";

/** @type {Record<string, [name: string, price: string, picture: string][]>} */
const PAGES = {
  drinks: [
    ["Flat white", "3.80", "cup"],
    ["Cold brew", "4.20", "glass"],
    ["Earl Grey", "3.20", "teapot"],
  ],
  bakery: [
    ["Cinnamon bun", "3.40", "bun"],
    ["Bun and coffee", "6.50", "cup"],
    ["Tea and a bun", "5.90", "teapot"],
  ],
  beans: [
    ["House blend, 250 g", "9.50", "bag"],
    ["Ethiopia, 250 g", "12.00", "bag"],
    ["Cold brew pack", "8.00", "glass"],
  ],
};

const proffer = connect({ site: "demo-shop", render, onOutcome: panel.showOutcome });

/** Makes a card of an offer's content. @param {import("/web/v1/proffer.js").Offer} offer @param {string} slot */
function render({ content, fallback }, slot) {
  if (slot === "checkout") return fallback ? null : new Text(content.text);
  const card = copyOf("#offer", { small: fallback ? "Fallback offer" : "Offer", h2: content.title, p: content.text, button: content.action });
  card.dataset.picture = content.picture;
  find("img", card).setAttribute("src", `/demo/shop/${content.picture}.svg`);
  find("button", card).onclick = () => (find("button", card).textContent = "Thank you");
  return card;
}

const currentPage = () => Object.keys(PAGES).find((page) => location.hash === `#${page}`) ?? "drinks";

let views = 0;

async function showPage() {
  const [page, view] = [currentPage(), ++views];
  for (const link of document.querySelectorAll("nav a")) link.ariaCurrent = link.getAttribute("href") === `#${page}` ? "page" : null;
  find("#section").textContent = find("nav [aria-current]").textContent;
  const products = PAGES[page].map(([name, price, picture]) => {
    const product = copyOf("#product", { strong: name, span: `€${price}` });
    find("img", product).setAttribute("src", `/demo/shop/${picture}.svg`);
    find("button", product).onclick = () => {
      openCheckout(name, price, `visitor:demo-shop:${proffer.visitor}`);
      proffer.decide(["checkout"]);
    };
    return product;
  });
  find("#products").replaceChildren(...products);

  const answer = await proffer.decide(["hero", "side"], { context: { page } });
  if (view === views) panel.showDecision(answer, proffer.visitor);
}

find("#next").onclick = () => {
  const pages = Object.keys(PAGES);
  location.hash = pages[(pages.indexOf(currentPage()) + 1) % pages.length];
};
find("#new-visitor").onclick = () => {
  proffer.reset();
  showPage();
};
addEventListener("hashchange", showPage);
showPage();
