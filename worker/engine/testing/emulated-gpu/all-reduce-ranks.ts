import { type ChildProcessWithoutNullStreams, spawn } from 'node:child_process';
import { readFileSync, writeFileSync } from 'node:fs';
import path from 'node:path';
import { createInterface, type Interface } from 'node:readline';
import { fileURLToPath } from 'node:url';
import { planDeviceAllReduce } from '../../../communication/device/plan.ts';
import type { AllReducePlan, Collective } from '../../../communication/types.ts';
import { encodePlan } from '../../native/gpu/all-reduce.ts';

/** The answer of a rank whose exchange has failed. */
export interface Failed {
  code: string;
  message: string;
}

/** A program for {@link Rank} that exchanges gradients by the native engine. */
export const engineRank = fileURLToPath(new URL('./all-reduce-rank.ts', import.meta.url));

/** A rank in a process of its own. It reads commands from its standard input, see gpu-all-reduce.cc. */
export class Rank {
  readonly rank: number;
  readonly #child: ChildProcessWithoutNullStreams;
  readonly #lines: AsyncIterator<string>;
  readonly #reader: Interface;
  readonly #name: string;

  /** `command` starts the process. Numbers go to and from it by files in `folder`. */
  constructor(rank: number, [program, ...args]: readonly string[], folder: string) {
    this.rank = rank;
    // On a real GPU, all ranks share it.
    const shared = { NCCL_MULTI_RANK_GPU_ENABLE: '1', NCCL_MAX_CTAS: '8' };
    this.#child = spawn(program as string, args, { env: { ...shared, ...process.env, TMPDIR: folder } });
    this.#child.stderr.pipe(process.stderr);
    this.#reader = createInterface(this.#child.stdout);
    this.#lines = this.#reader[Symbol.asyncIterator]();
    this.#name = path.join(folder, `rank-${rank}`);
  }

  async ask(...order: readonly (string | number)[]): Promise<string | Failed> {
    this.#child.stdin.write(`${order.join(' ')}\n`);
    const { value, done } = await this.#lines.next();
    if (done === true) return { code: 'ended', message: `rank ${this.rank} has ended` };
    const [, code, message] = /^failed (\S+) (.*)$/.exec(value) ?? [];
    return code === undefined ? value : { code, message: message as string };
  }

  /** Sends the gradients of this rank for all buckets of `plan`, and returns the sums over all ranks. */
  async sum({ buckets }: AllReducePlan, localGradients: Float32Array): Promise<Float32Array | Failed> {
    const [from, to] = [`${this.#name}.localGradients`, `${this.#name}.sums`];
    writeFileSync(from, localGradients);
    const answer = await this.ask('sum', from, to, ...buckets.map(({ elements }) => elements));
    if (typeof answer !== 'string') return answer;
    const bytes = readFileSync(to);
    return new Float32Array(bytes.buffer.slice(bytes.byteOffset, bytes.byteOffset + bytes.length));
  }

  prepare(plan: AllReducePlan): Promise<string | Failed> {
    const device = planDeviceAllReduce(plan, this.rank);
    writeFileSync(`${this.#name}.plan`, encodePlan(device));
    writeFileSync(`${this.#name}.plan.json`, JSON.stringify(device));
    const { urgent, bulk } = device.receiveElements;
    return this.ask('prepare', `${this.#name}.plan`, urgent, bulk, Number(device.isOneHost));
  }

  kill(): void {
    this.#child.kill('SIGKILL');
  }

  /** Waits until the process has ended. Returns its exit code or signal. */
  end(): Promise<number | string | null> {
    return new Promise((resolve) => {
      this.#child.once('close', (code, signal) => resolve(signal ?? code));
      this.#child.stdin.end();
      if (this.#child.exitCode !== null || this.#child.signalCode !== null)
        resolve(this.#child.signalCode ?? this.#child.exitCode);
    });
  }
}

/** A plan with a bucket for each size and collective. */
export function planOf(
  [worldSize, ranksPerHost]: readonly [number, number],
  sizes: readonly number[],
  collectives: readonly Collective[],
): AllReducePlan {
  const buckets = collectives.flatMap((collective) => sizes.map((elements) => ({ collective, elements })));
  return {
    worldSize,
    ranksPerHost,
    order: 'Priority',
    chunkBytes: 0,
    buckets: buckets.map((bucket, id) => ({ ...bucket, id, layer: id, parts: [], reason: '' })),
  };
}
