/**
 * `npm run bench -- quantized-files [--layers N] [--json]`: loading FP8 and MXFP4 files to bfloat16, against
 * transformers with `dequantize=True`. One layer needs Linux, XLA for CPUs and 4 GiB of memory.
 */
import { execFileSync } from 'node:child_process';
import { mkdtempDisposableSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { parseArgs } from 'node:util';
import { transformersPython } from '../../../worker/models/hugging-face/testing/python.ts';
import { integerOption, thisMachine } from '../document.ts';

function jsonOf(program: string, script: string, args: string[], cwd: string) {
  // One thread is PyTorch's best for CPU time, since idle threads spin.
  const env = { ...process.env, OMP_NUM_THREADS: '1', MKL_NUM_THREADS: '1' };
  const command = [path.join(import.meta.dirname, script), ...args];
  return JSON.parse(String(execFileSync(program, command, { cwd, env, stdio: ['ignore', 'pipe', 'inherit'] })));
}

/** `argv` excludes the benchmark name. */
export async function run(argv: string[]): Promise<void> {
  const options = { layers: { type: 'string', default: '1' }, json: { type: 'boolean', default: false } } as const;
  const { values } = parseArgs({ args: argv, options });
  const layers = integerOption('layers', values.layers, 1, 24);
  using directory = mkdtempDisposableSync(path.join(tmpdir(), 'hayate-quantized-files-'));
  const peers = jsonOf(transformersPython(), 'quantized.py', [String(layers)], directory.path);
  const results = Object.entries<{ cpuSeconds: number }>(peers).map(([format, transformers]) => {
    const { cpuSeconds, extraBytes } = jsonOf(process.execPath, 'load.ts', [], path.join(directory.path, format));
    return { format, transformers, cpuSeconds, ratio: cpuSeconds / transformers.cpuSeconds, extraBytes };
  });
  const document = { bench: 'quantized-files', settings: values, machine: thisMachine(), results };
  console.log(values.json ? JSON.stringify(document) : results);
}
