/** Fails if files in `src` import each other in a circle. Imports of types count; `import()` does not. */

import { existsSync, readdirSync, readFileSync } from "node:fs";
import { dirname, join } from "node:path";

const SOURCE = /\.(ts|svelte)$/;
const IMPORT = /^\s*(?:import|export)\s(?:[^;"]*?\sfrom\s)?"(\.[^"]*)"/gm;

function importsOf(file) {
  const targets = [...readFileSync(file, "utf8").matchAll(IMPORT)].map(([, name]) => join(dirname(file), name));
  return targets.flatMap((target) => [target, `${target}.ts`, join(target, "index.ts")].find((each) => SOURCE.test(each) && existsSync(each)) ?? []);
}

const done = new Set();

function visit(file, trail) {
  if (trail.includes(file)) {
    console.error(`import circle: ${[...trail.slice(trail.indexOf(file)), file].join(" -> ")}`);
    process.exitCode = 1;
  } else if (!done.has(file)) {
    for (const target of new Set(importsOf(file))) visit(target, [...trail, file]);
    done.add(file);
  }
}

for (const name of readdirSync("src", { recursive: true })) if (SOURCE.test(name)) visit(join("src", name), []);
