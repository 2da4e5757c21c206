import { existsSync, readFileSync } from 'node:fs';
import { type ResolveFnOutput, registerHooks } from 'node:module';
import { fileURLToPath } from 'node:url';
import { isEsModule } from './references.ts';
import { typeScriptSource } from './resolution.ts';

/** Packages that Hayate provides. A program can import them from any directory. */
export const provided = /^(hayate|@hayate\/worker|zod)(\/|$)/;
const apiNames: readonly string[] = ['hayate', '@hayate/worker'];
const programApi = new URL('../api.ts', import.meta.url).href;
const layersEntry = new URL('../layers/register.ts', import.meta.url).href;
let registered = false;

/**
 * Registers a module resolution hook on this thread. The hook lets programs import the `provided` packages without
 * installing them. Programs can also use ES module syntax in any package, and import `file.ts` as `file.js`.
 */
export function provideToPrograms(): void {
  if (registered) return;
  registered = true;
  registerHooks({
    resolve(specifier, context, next) {
      if (apiNames.includes(specifier)) return { url: programApi, shortCircuit: true };
      // Always use the worker's own `hayate/layers`, even if the program has installed another copy of hayate. The
      // layer classes must register with the same instance of TensorFlow.js that the worker uses.
      if (specifier === 'hayate/layers') return { url: layersEntry, shortCircuit: true };
      try {
        return asModule(next(specifier, context));
      } catch (error) {
        const source = typeScriptSource(specifier);
        const url = source === specifier ? null : URL.parse(source, context.parentURL);
        if (url !== null && existsSync(url)) return asModule(next(source, context));
        if (!provided.test(specifier) || context.parentURL === import.meta.url) throw error;
        return { url: import.meta.resolve(specifier), shortCircuit: true };
      }
    },
  });
}

/**
 * Loads a file as an ES module if it uses `import` or `export`. Node would otherwise reject the file if its
 * package.json says `"type": "commonjs"`, which `npm init` writes by default.
 */
function asModule(found: ResolveFnOutput): ResolveFnOutput {
  const { format, url } = found;
  if (!format?.startsWith('commonjs') || !url.startsWith('file:') || url.includes('/node_modules/')) return found;
  const file = fileURLToPath(url);
  if (!isEsModule(file, readFileSync(file, 'utf8'))) return found;
  return { ...found, format: format.replace('commonjs', 'module') };
}
