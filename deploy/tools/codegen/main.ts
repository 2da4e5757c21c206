/** Writes the generated files. With `--check`, fails if they are out of date. */

import { execFileSync } from 'node:child_process';
import { globSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { readOptional } from '@hayate/crds/optional-input.ts';
import { main as compile } from 'assemblyscript/asc';
import { chartFiles } from '../../../charts/generated-files.ts';
import { valuesSchema } from '../../../charts/values-files.ts';
import { referencePages } from '../docs/references.ts';

const root = path.resolve(import.meta.dirname, '../../..');
const stale = [
  ...Object.entries({ ...chartFiles, ...referencePages(valuesSchema()) }),
  ...protocols(),
  await kernel(
    'worker/communication/reduce/tree-sum.as',
    'treeSumWasm',
    '--importMemory --sharedMemory --maximumMemory 65536 --enable simd,threads,bulk-memory',
  ),
  await kernel('worker/engine/host-kernels.as', 'hostKernelsWasm', '--initialMemory 1 --enable simd'),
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
    const out = mkdtempSync(path.join(tmpdir(), 'hayate-generate-'));
    try {
      const bin = path.join(root, 'node_modules/.bin');
      execFileSync(path.join(bin, 'buf'), ['generate', folder, '--template', 'buf.gen.yaml', '--output', out], {
        cwd: root,
        env: { ...process.env, PATH: `${bin}:${process.env.PATH}` },
        stdio: ['ignore', 'inherit', 'inherit'],
      });
      return globSync('**/*.ts', { cwd: out })
        .sort()
        .map((file) => [path.join(folder, 'generated', file), readFileSync(path.join(out, file), 'utf8')] as const);
    } finally {
      rmSync(out, { recursive: true });
    }
  });
}

/** Embeds a kernel as base64 in a module, so that worker threads need not locate a .wasm file. */
async function kernel(file: string, variable: string, flags: string): Promise<readonly [string, string]> {
  const { dir, name, base } = path.parse(file);
  let binary: Uint8Array | undefined;
  const { error } = await compile(
    `${name}.ts --outFile ${name}.wasm -O3 --noAssert --runtime stub ${flags}`.split(' '),
    {
      readFile: (read) => readOptional(path.join(root, dir, read.replace(/\.ts$/, '.as'))) ?? null,
      writeFile: (written, contents) => {
        if (written === `${name}.wasm` && typeof contents !== 'string') binary = contents;
      },
      listFiles: () => [],
    },
  );
  if (error !== null || binary === undefined) throw new Error(`${base} does not compile`, { cause: error });
  const lines =
    Buffer.from(binary)
      .toString('base64')
      .match(/.{1,118}/g) ?? [];
  const header = `// Generated from ${path.basename(dir)}/${base} by \`npm run generate\`. Do not edit.`;
  const text = lines.map((line) => `  '${line}'`).join(' +\n');
  return [path.join(dir, 'generated', `${name}.ts`), `${header}\nexport const ${variable} =\n${text};\n`];
}
