/** Writes the generated files. With `--check`, fails if they are out of date. */

import { execFileSync } from 'node:child_process';
import {
  copyFileSync,
  existsSync,
  globSync,
  mkdirSync,
  mkdtempDisposableSync,
  readFileSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { readOptional } from '@hayate/crds/optional-input.ts';
import { chartFiles } from '../../../charts/generated-files.ts';
import { valuesSchema } from '../../../charts/values-files.ts';
import { referencePages } from '../docs/references.ts';

const root = path.resolve(import.meta.dirname, '../../..');
const bin = path.join(root, 'node_modules/.bin');
const stale = [
  ...Object.entries({ ...chartFiles, ...referencePages(valuesSchema()) }),
  ...protocols(),
  kernel(
    'worker/communication/reduce/tree-sum.as',
    'treeSumWasm',
    '--importMemory --sharedMemory --maximumMemory 65536 --enable simd,threads,bulk-memory',
  ),
  kernel('worker/engine/host-kernels.as', 'hostKernelsWasm', '--initialMemory 1 --enable simd'),
].filter(([file, text]) => readOptional(path.join(root, file)) !== text);

if (!process.argv.includes('--check')) {
  for (const [file, text] of stale) {
    mkdirSync(path.dirname(path.join(root, file)), { recursive: true });
    writeFileSync(path.join(root, file), text);
  }
} else if (stale.length > 0) {
  console.error(`out of date: ${stale.map(([file]) => file).join(', ')}; run \`npm run generate\` and commit them.`);
  process.exitCode = 1;
}

/** Compiles each directory's .proto files into its `generated/` subdirectory. */
function protocols(): (readonly [string, string])[] {
  const folders = new Set(
    globSync('worker/**/*.proto', { cwd: root, exclude: ['**/node_modules/**'] }).map((file) => path.dirname(file)),
  );
  return [...folders].sort().flatMap((folder) => {
    using out = mkdtempDisposableSync(path.join(tmpdir(), 'hayate-generate-'));
    const ownTemplate = path.join(folder, 'buf.gen.yaml');
    const template = existsSync(path.join(root, ownTemplate)) ? ownTemplate : 'buf.gen.yaml';
    execFileSync(path.join(bin, 'buf'), ['generate', folder, '--template', template, '--output', out.path], {
      cwd: root,
      env: { ...process.env, PATH: `${bin}:${process.env.PATH}` },
      stdio: ['ignore', 'inherit', 'inherit'],
    });
    return globSync('**/*.ts', { cwd: out.path })
      .sort()
      .map((file) => [path.join(folder, 'generated', file), readFileSync(path.join(out.path, file), 'utf8')] as const);
  });
}

/** Compiles an AssemblyScript file, and embeds the WASM as base64 in a module, so no file is loaded at run time. */
function kernel(file: string, variable: string, flags: string): readonly [string, string] {
  const { dir, name, base } = path.parse(file);
  using work = mkdtempDisposableSync(path.join(tmpdir(), 'hayate-generate-'));
  for (const source of globSync(path.join(root, dir, '*.as')))
    copyFileSync(source, path.join(work.path, `${path.parse(source).name}.ts`));
  // Run the AssemblyScript compiler as a command. Importing it would add its global type declarations to the whole
  // project. Those declarations wrongly say that `Array.prototype.at` never returns undefined.
  const options = `${name}.ts --outFile ${name}.wasm -O3 --noAssert --runtime stub ${flags}`.split(' ');
  execFileSync(process.execPath, [path.join(bin, 'asc'), ...options], { cwd: work.path, stdio: 'inherit' });
  const lines = readFileSync(path.join(work.path, `${name}.wasm`), 'base64').match(/.{1,118}/g) ?? [];
  const header = `// Generated from ${path.basename(dir)}/${base} by \`npm run generate\`. Do not edit.`;
  const text = lines.map((line) => `  '${line}'`).join(' +\n');
  return [path.join(dir, 'generated', `${name}.ts`), `${header}\nexport const ${variable} =\n${text};\n`];
}
