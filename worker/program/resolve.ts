import { readFileSync } from 'node:fs';
import { type ResolveFnOutput, registerHooks } from 'node:module';
import { fileURLToPath } from 'node:url';
import { isEsModule } from './references.ts';

/** Packages that come with Hayate: a program may import them wherever it lies. */
export const provided = /^(hayate|@hayate\/worker|zod)(\/|$)/;
/** Names under which a program may import the public API. */
const ownNames: readonly string[] = ['hayate', '@hayate/worker'];
const programApi = new URL('../api.ts', import.meta.url).href;
let registered = false;

/**
 * From now on a program on this thread can import the provided packages even if its own folder does not have them, and
 * is always read as a module.
 */
export function provideToPrograms(): void {
  if (registered) return;
  registered = true;
  registerHooks({
    resolve(specifier, context, next) {
      if (ownNames.includes(specifier)) return { url: programApi, shortCircuit: true };
      try {
        return asModule(next(specifier, context));
      } catch (error) {
        if (!provided.test(specifier) || context.parentURL === import.meta.url) throw error;
        return { url: import.meta.resolve(specifier), shortCircuit: true };
      }
    },
  });
}

/**
 * `npm init` writes `"type": "commonjs"` into package.json. Node then refuses `import` and `export` in the files
 * beside it, so their format is corrected.
 */
function asModule(found: ResolveFnOutput): ResolveFnOutput {
  const { format, url } = found;
  if (!format?.startsWith('commonjs') || !url.startsWith('file:') || url.includes('/node_modules/')) return found;
  const file = fileURLToPath(url);
  if (!isEsModule(file, readFileSync(file, 'utf8'))) return found;
  return { ...found, format: format.replace('commonjs', 'module') };
}
