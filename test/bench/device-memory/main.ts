/**
 * `npm run bench -- device-memory`: checks the account of a GPU's memory against the driver. It runs one rank of
 * chat-8b.yaml with random weights and without its collectives, in no more memory than an H100 has. It exits with 1 if
 * the rank takes more than the account says. NCCL's allowance stays free, since one GPU cannot show what NCCL takes.
 */
import { fork } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempDisposableSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { parseArgs } from 'node:util';
import { buildTraining } from '../../../worker/compile/build.ts';
import { memoryOptionsOf, targetOf } from '../../../worker/compile/plan-target.ts';
import { describeAccount, type MemoryAccount } from '../../../worker/engine/device-memory.ts';
import type { Engine } from '../../../worker/engine/engine.ts';
import { gpuModelOf } from '../../../worker/engine/gpu-models.ts';
import { formatBytes } from '../../../worker/format.ts';
import { loadPlugin } from '../../../worker/install/xla/load.ts';
import { allowMissingWeights } from '../../../worker/models/hugging-face/from-pretrained.ts';
import { exampleJob } from '../../gpu/examples.ts';
import { tinyConfig, writeInputs } from '../chat/main.ts';
import { machineWith } from '../document.ts';
import { openBenchEngine } from '../engine-options.ts';
import { timedCompilation } from '../train/compilation.ts';
import { trainSingleRank } from '../train/single-rank.ts';

const options = {
  /** 8B or tiny. */
  size: { type: 'string', default: '8B' },
  json: { type: 'boolean', default: false },
} as const;

export interface Result {
  account: MemoryAccount;
  /** What the driver had free before the rank started. */
  availableBytes: number;
  allocatorPeakBytes: number;
  /** What the rank holds outside its pool, by the driver's count. */
  outsideBytes: { compiled: number; trained: number };
  /** Those of a training step. */
  executables: number;
  /**
   * An upper bound of the memory outside the pool with {@link maxExecutables}. It fails nothing, because it also scales
   * what cuBLAS and cuDNN load only once.
   */
  largestJobBytes: number;
  stepSeconds: number;
  problems: string[];
}

const h100 = 'NVIDIA H100';
/** Qwen3-30B-A3B with LoRA, a validation and completions. */
const maxExecutables = 1900;
/** The ballast's own context needs room too. */
const minBallastBytes = 2 * 2 ** 30;

/** `argv` excludes the benchmark name. */
export async function run(argv: string[]): Promise<void> {
  const { values } = parseArgs({ args: argv, options });
  if (!['8B', 'tiny'].includes(values.size)) throw new RangeError(`--size ${values.size}: expected 8B or tiny`);
  const engine = await openBenchEngine('xla', { device: 'gpu', precision: 'bfloat16' });
  using stack = new DisposableStack();
  stack.defer(() => engine.dispose());
  const availableBytes = await shrinkToH100(engine, stack);
  const result = await measure(engine, availableBytes, values.size === 'tiny');
  const document = { bench: 'device-memory', settings: values, machine: await machineWith('gpu'), results: [result] };
  console.log(values.json ? JSON.stringify(document) : result);
  if (result.problems.length > 0) process.exitCode = 1;
}

/** Has another process take what the GPU has beyond an H100's memory, and the engine plan for one. Returns the rest. */
async function shrinkToH100({ compiler, allReduce }: Engine, stack: DisposableStack): Promise<number> {
  const pool = compiler!.pool!;
  const totalBytes = gpuModelOf(h100)!.memoryBytes;
  const reportedBytes = loadPlugin('gpu', process.env).addon.gpuProperties().memoryMiB * 2 ** 20;
  if (reportedBytes < totalBytes + minBallastBytes) return reportedBytes;
  const ballast = fork(new URL('./ballast.ts', import.meta.url), [String(totalBytes)]);
  stack.defer(() => ballast.kill());
  const exited = once(ballast, 'exit').then(() => Promise.reject(new Error('the ballast has exited')));
  const [freeBytes] = await Promise.race([once(ballast, 'message'), exited]);
  Object.assign(compiler!, { pool: { ...pool, gpu: { totalBytes } } });
  Object.assign(allReduce!, { device: h100 });
  return freeBytes;
}

async function measure(engine: Engine, availableBytes: number, isTiny: boolean): Promise<Result> {
  using directory = mkdtempDisposableSync(path.join(tmpdir(), 'hayate-device-memory-'));
  const sequenceLength = isTiny ? 128 : 4096;
  writeInputs(directory.path, isTiny ? tinyConfig : {}, sequenceLength);
  allowMissingWeights();
  const files = { model: path.join(directory.path, 'model'), data: path.join(directory.path, 'chats.jsonl') };
  const { spec, request } = await exampleJob('chat-8b', {
    parameters: { ...files, sequenceLength },
    communication: { quantization: undefined },
  });
  const pool = engine.compiler!.pool!;
  const memory = memoryOptionsOf(spec.memory, targetOf(engine), request.ranks, pool);
  const training = await buildTraining({ ...request, ...memory, engine, compilation: timedCompilation() });
  const account = training.memoryAccount!;
  console.error([...training.notes, describeAccount(account)].join('\n'));

  const outsideBytes = () => availableBytes - account.poolBytes - pool.freeBytes();
  const compiled = outsideBytes();
  const { allocatorPeakBytes, allocatorReservedBytes, windowSeconds } = await trainSingleRank(training, 2);
  const trained = outsideBytes();
  const executables = training.graph.nodes.length;
  const largestJobBytes = compiled + ((trained - compiled) * maxExecutables) / executables;
  const limits = [
    ["the allocator's peak", allocatorPeakBytes!, account.peakBytes],
    ['the pool', allocatorReservedBytes!, account.poolBytes],
    ['the memory outside the pool', trained, account.contextBytes + account.executablesBytes],
  ] as const;
  return {
    account,
    availableBytes,
    allocatorPeakBytes: allocatorPeakBytes!,
    outsideBytes: { compiled, trained },
    executables,
    largestJobBytes,
    stepSeconds: windowSeconds,
    problems: limits
      .filter(([, bytes, plannedBytes]) => bytes > plannedBytes)
      .map(([what, bytes, plannedBytes]) => `${what} is ${formatBytes(bytes)}, not ${formatBytes(plannedBytes)}`),
  };
}
