/**
 * `npm run bench -- recurrent [--json]`: the CPU time of whole jobs with a small recurrent layer, on XLA and on WASM,
 * with empty caches. It also compares a warm step of the LSTM with PyTorch's, on one thread.
 */
import { mkdtempDisposableSync, mkdtempSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { parseArgs } from 'node:util';
import { transformersPython } from '../../../worker/models/hugging-face/testing/python.ts';
import { thisMachine } from '../document.ts';
import { emptyCaches, hayateCommand, oneThread, timed } from '../timed.ts';
import { programOf, writeJob } from './job.ts';
import { recurrentBlocks } from './layers-program.ts';

const lengths = [50, 500];
const jobSteps = 12;
/** A warm step's time is the difference between two jobs, which must be large against the noise of a job's start. */
const extraSteps = 2000;

export async function run(argv: string[]): Promise<void> {
  const { values } = parseArgs({ args: argv, options: { json: { type: 'boolean', default: false } } });
  using root = mkdtempDisposableSync(path.join(tmpdir(), 'hayate-recurrent-'));
  const job = async (block: string, length: number, engine: string, steps = jobSteps) => {
    const directory = mkdtempSync(path.join(root.path, 'job-'));
    const parameters = { block, length, width: 8 };
    const manifest = writeJob(directory, { program: programOf('layers'), parameters, globalBatchSize: 16, steps });
    const env = { ...emptyCaches(path.join(directory, 'cache')), HAYATE_ENGINE: engine, PJRT_NPROC: '1' };
    const command = [...hayateCommand, 'run', manifest, '--json', '--set', `checkpoint.everySteps=${steps}`];
    const { lines, cpuSeconds } = await timed(command, directory, env);
    return { cpuSeconds, peakBytes: JSON.parse(lines.at(-1)!).memory.host.peakBytes as number };
  };
  const jobs = [];
  for (const block of Object.keys(recurrentBlocks)) {
    for (const length of lengths) {
      const xla = await job(block, length, 'xla');
      const wasm = await job(block, length, 'wasm');
      jobs.push({ block, length, ...xla, wasmCpuSeconds: wasm.cpuSeconds, ratio: xla.cpuSeconds / wasm.cpuSeconds });
      console.error(jobs.at(-1));
    }
  }
  const short = jobs.find(({ block, length }) => block === 'lstm' && length === 500)!;
  const long = await job('lstm', 500, 'xla', jobSteps + extraSteps);
  const stepMs = (1000 * (long.cpuSeconds - short.cpuSeconds)) / extraSteps;
  const peer = await timed(
    [transformersPython(), path.join(import.meta.dirname, 'peers.py'), 'lstm'],
    root.path,
    oneThread,
  );
  const pytorchStepMs = 1000 * Number(peer.lines.at(-1));
  const results = { jobs, warmStep: { stepMs, pytorchStepMs, ratio: stepMs / pytorchStepMs } };
  console.log(values.json ? JSON.stringify({ bench: 'recurrent', machine: thisMachine(), results }) : results);
}
