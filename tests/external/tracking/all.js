// Runs all tests in one process, one after the other.

import "../sdks/test/hooks.js";

for (const file of ["servers", "pages"]) await import(`./${file}.test.js`);
