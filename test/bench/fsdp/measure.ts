import { execFile } from 'node:child_process';
import { mkdtempDisposableSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { promisify } from 'node:util';
import { cudaFiles, xlaPaths } from '../../../worker/install/xla/paths.ts';
import type { llamaConfig } from '../programs/llama.ts';
import { flags } from '../pytorch/options.ts';
import type { RankPlacement } from '../ranks.ts';
import { onSharedGpu } from '../shared-gpu.ts';
import { type DistributedOptions, trainDistributed } from '../train/distributed.ts';
import { summarizeRanks } from '../train/distributed-summary.ts';
import { trainStubbedRank } from './stubbed-rank.ts';

export interface Settings {
  training: Pick<
    DistributedOptions,
    'device' | 'precision' | 'source' | 'rawParameters' | 'parameters' | 'batchSize' | 'seed' | 'worldSize'
  >;
  config: ReturnType<typeof llamaConfig>;
  budgetBytes: number | undefined;
  isStubbed: boolean;
  sides: readonly string[];
  steps: number;
  python: string;
}

export interface Result {
  side: string;
  /** Mean time of a step. Null if the device ran out of memory. */
  seconds: number | null;
  /** The peak of a rank's device allocator, including communication buffers. Null on a CPU. */
  peakBytes: number | null;
}

const warmupSteps = 3;
const script = fileURLToPath(new URL('../pytorch/fsdp.py', import.meta.url));

/** PyTorch goes first, because its peak is Hayate's default budget. */
export function measure(settings: Settings, nodes?: readonly RankPlacement[]): Promise<Result[]> {
  const { training, isStubbed, sides, steps } = settings;
  const isGpuShared = training.device === 'gpu' && !isStubbed;
  const run = async (env: NodeJS.ProcessEnv) => {
    const peers = await measurePyTorch(settings, nodes, env);
    if (!sides.includes('hayate')) return peers;
    const peerBytes = peers[0]?.peakBytes ?? undefined;
    const budgetBytes = settings.budgetBytes ?? (peerBytes && 1024 * Math.floor(peerBytes / 1024));
    const options = { ...training, budgetBytes, steps, warmupSteps, sharding: 'Full' } as const;
    if (isStubbed) return [{ side: 'hayate', ...(await trainStubbedRank(options)) }, ...peers];
    const all = {
      ...options,
      engine: 'xla',
      channels: 1,
      isBatchResident: false,
      isGpuShared,
      ...(nodes && { nodes }),
    } as const;
    const { windowSeconds, ranks } = summarizeRanks(await trainDistributed(all, env), all);
    const peakBytes = Math.max(...ranks.map((rank) => rank.allocatorPeakBytes ?? 0)) || null;
    return [{ side: 'hayate', seconds: windowSeconds, peakBytes }, ...peers];
  };
  return isGpuShared ? onSharedGpu(training.worldSize, process.env, run) : run(process.env);
}

async function measurePyTorch(
  { training, config, isStubbed, sides: allSides, steps, python }: Settings,
  nodes: readonly RankPlacement[] = [{ host: '127.0.0.1', enter: [] }],
  env: NodeJS.ProcessEnv,
): Promise<Result[]> {
  const { device, precision, batchSize: batch, worldSize } = training;
  const sides = allSides.filter((side) => side !== 'hayate').join();
  if (sides === '') return [];
  const [isGpu, communication] = [device === 'gpu', isStubbed ? 'stubbed' : 'real'];
  using directory = mkdtempDisposableSync(join(tmpdir(), 'hayate-fsdp-'));
  const store = join(directory.path, 'store');
  const args = flags({ config: JSON.stringify(config), batch, steps, precision, sides, communication, store });
  const socket = nodes.length > 1 ? 'eth0' : 'lo';
  const common = {
    ...env,
    // Both sides use the same NCCL.
    ...(isGpu && !isStubbed && { LD_PRELOAD: cudaFiles(xlaPaths(env, 'gpu').plugin, env).nccl }),
    GLOO_SOCKET_IFNAME: socket,
    NCCL_SOCKET_IFNAME: socket,
    WORLD_SIZE: String(worldSize),
  };
  const abort = new AbortController();
  const ranks = Array.from({ length: isStubbed ? 1 : worldSize }, (_, rank) => {
    const node = Math.floor((rank * nodes.length) / worldSize);
    const [program, ...rest] = [
      ...nodes[node]!.enter,
      python,
      '-B',
      script,
      ...args,
      '--device',
      isGpu ? 'cuda' : 'cpu',
    ];
    const own = { RANK: String(rank), NCCL_HOSTID: `node${node}` };
    return promisify(execFile)(program, rest, { env: { ...common, ...own }, signal: abort.signal, maxBuffer: 2 ** 26 });
  });
  const [first] = await Promise.all(ranks).finally(() => abort.abort());
  // NCCL logs to stdout.
  const lines = first!.stdout.split('\n').filter((line) => line.startsWith('{'));
  console.error(lines.join('\n'));
  return lines.map((line) => JSON.parse(line) as Result);
}
