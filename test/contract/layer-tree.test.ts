import assert from 'node:assert/strict';
import { globSync, readFileSync } from 'node:fs';
import path from 'node:path';

const root = path.resolve(import.meta.dirname, '../..');

/** The product's files in the given folders of worker/ whose code, without comments, matches `pattern`. */
function filesWith(folders: string, pattern: RegExp): string[] {
  const codeOf = (file: string) => readFileSync(path.join(root, file), 'utf8').replaceAll(/^ *(\/\/|\/?\*).*/gm, '');
  return globSync(`worker/${folders}/**/*.ts`, { cwd: root })
    .filter((file) => !/\.test\.ts$|\/testing\//.test(file) && pattern.test(codeOf(file)))
    .map((file) => path.basename(file))
    .sort();
}

describe("A model's layers", () => {
  it('are walked only by the layer tree', () => {
    const walk = /of (?!tf)\w+\.layers\b|(?<!tf|config)\.layers\.(map|flatMap|filter|find|forEach|every)\(/;
    // weight-names.ts reads the topology of a file, for which there is no model.
    assert.deepEqual(filesWith('{layers,engine,graph,compile,builtin}', walk), ['layer-tree.ts', 'weight-names.ts']);
  });

  // patched-layers.ts corrects a class, and not a layer of a model.
  it('have their call wrapped only by the hook', () => {
    assert.deepEqual(filesWith('*', /\.call = /), ['layer-calls.ts', 'patched-layers.ts']);
  });
});
