import { existsSync, readFileSync } from 'node:fs';
import { type ResolveFnOutput, registerHooks } from 'node:module';
import { fileURLToPath } from 'node:url';
import { isEsModule } from './references.ts';
import { typeScriptSource } from './resolution.ts';

/** Packages that Hayate provides. A program can import them from any directory. */
export const provided = /^(hayate|@hayate\/worker|zod)(\/|$)/;
/** Names under which a program may import the public API. */
const apiNames: readonly string[] = ['hayate', '@hayate/worker'];
const programApi = new URL('../api.ts', import.meta.url).href;
const layersEntry = new URL('../engine/tfjs/layers/register.ts', import.meta.url).href;
let registered = false;

/**
 * Registers a hook on this thread so that programs can import the provided packages without installing them, can
 * use ES module syntax in any package, and can import a TypeScript file by the name of its compiled form.
 */
export function provideToPrograms(): void {
  if (registered) return;
  registered = true;
  registerHooks({
    resolve(specifier, context, next) {
      if (apiNames.includes(specifier)) return { url: programApi, shortCircuit: true };
      // Programs need the layers in the worker's copy of TensorFlow.js, whichever package they have installed.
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
 * `npm init` writes `"type": "commonjs"` to package.json, which makes Node reject `import` and `export`. This overrides
 * the format of files that use them.
 */
function asModule(found: ResolveFnOutput): ResolveFnOutput {
  const { format, url } = found;
  if (!format?.startsWith('commonjs') || !url.startsWith('file:') || url.includes('/node_modules/')) return found;
  const file = fileURLToPath(url);
  if (!isEsModule(file, readFileSync(file, 'utf8'))) return found;
  return { ...found, format: format.replace('commonjs', 'module') };
}
