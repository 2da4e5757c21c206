import { type ChildProcessByStdio, spawn } from 'node:child_process';
import { once } from 'node:events';
import { createInterface } from 'node:readline';
import type { Readable, Writable } from 'node:stream';
import { fileURLToPath } from 'node:url';
import { cudaFiles, xlaPaths } from '../../../worker/install/xla/paths.ts';
import { flags } from '../pytorch/options.ts';
import type { RankPlacement } from '../ranks.ts';
import type { Settings } from './measure.ts';

/** `alone` trains without communication. */
export interface Configuration {
  strategy: 'alone' | 'DDP' | 'PowerSGD' | 'FSDP2' | 'HSDP';
  precision: Settings['training']['precision'];
  gradients: 'float32' | 'bfloat16';
  nodes: number;
  bucketMiB?: number;
}

const script = fileURLToPath(new URL('../pytorch/data_parallel.py', import.meta.url));

/** The processes of data_parallel.py on emulated nodes. They use the NCCL that Hayate uses. */
export class PyTorchGroup {
  readonly #ranks: ChildProcessByStdio<Writable, Readable, null>[];
  readonly #exited: Promise<unknown>[];
  readonly #lines: AsyncIterator<string>;

  constructor(settings: Settings, nodes: readonly RankPlacement[], worldSize: number, env: NodeJS.ProcessEnv) {
    const { model, training, steps, python, accumulation, clip } = settings;
    const { device, precision, batchSize: batch, rawParameters } = training;
    const parameters = JSON.stringify(rawParameters);
    const args = flags({ model, batch, precision, parameters, steps, accumulation, clip, layout: 'NHWC' });
    const common = {
      ...env,
      ...(device === 'gpu'
        ? { LD_PRELOAD: cudaFiles(xlaPaths(env, 'gpu').plugin, env).nccl }
        : { GLOO_SOCKET_IFNAME: 'eth0' }),
      MASTER_ADDR: nodes[0]!.host,
      MASTER_PORT: '29500',
      WORLD_SIZE: String(worldSize),
    };
    this.#ranks = Array.from({ length: worldSize }, (_, rank) => {
      const node = Math.floor((rank * nodes.length) / worldSize);
      const [program, ...enter] = nodes[node]!.enter;
      return spawn(program!, [...enter, python, '-B', script, ...args, '--device', device === 'gpu' ? 'cuda' : 'cpu'], {
        env: { ...common, RANK: String(rank), NCCL_HOSTID: `node${node}` },
        stdio: ['pipe', 'pipe', 'inherit'],
      });
    });
    this.#exited = this.#ranks.map((rank) => once(rank, 'exit'));
    // If a rank dies, the other ranks would wait for it in a collective.
    for (const rank of this.#ranks) rank.once('exit', (code) => code === 0 || this.#killRanks());
    this.#lines = createInterface(this.#ranks[0]!.stdout)[Symbol.asyncIterator]();
  }

  /** Seconds per update. */
  async measure(configuration: Configuration): Promise<number> {
    for (const { stdin } of this.#ranks) stdin.write(`${JSON.stringify(configuration)}\n`);
    const failed = Promise.race(this.#exited).then(() => ({ done: true, value: '' }));
    for (;;) {
      const { done, value } = await Promise.race([this.#lines.next(), failed]);
      if (done) throw new Error('a rank of data_parallel.py exited; see its output above');
      // NCCL logs to stdout.
      if (value.startsWith('{')) return (JSON.parse(value) as { seconds: number }).seconds;
    }
  }

  #killRanks(): void {
    for (const rank of this.#ranks) rank.kill('SIGKILL');
  }

  async [Symbol.asyncDispose](): Promise<void> {
    for (const { stdin } of this.#ranks) stdin.end();
    await Promise.all(this.#exited);
  }
}
