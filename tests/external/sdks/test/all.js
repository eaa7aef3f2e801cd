// Runs all tests in one process, one after the other. They share one cluster and one browser.

import "./hooks.js";

for (const file of ["caps", "alloy", "kevel", "behaviors"]) await import(`./${file}.test.js`);
