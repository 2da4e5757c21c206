import { randomUUID } from 'node:crypto';
import { sharedStorageAdvice } from '@hayate/crds/checkpoint.ts';
import type { ShardingKind } from '@hayate/crds/memory.ts';
import { z } from 'zod';
import { readJson } from '../../checkpoint/file.ts';
import { attemptDirectory } from '../../checkpoint/job-directory.ts';
import { distribute, type Peers } from '../../checkpoint/pieces.ts';
import { probeName, type ShardWriters } from '../../checkpoint/shard-files.ts';
import { sharded } from '../../checkpoint/shards.ts';
import type { TrainingState } from '../../checkpoint/state.ts';
import { allTensors, type StateLayout, totalBytes } from '../../checkpoint/state-buffer.ts';
import { formatAddress } from '../../communication/transport/connector.ts';
import { rankNames } from '../../format.ts';
import type { HostTensor } from '../../graph/saved-model.ts';
import { isS3, joinLocation } from '../../io/storage/location.ts';
import type { FileAccess } from '../../io/storage/storage.ts';
import { codeOf, failedTo } from '../../io/storage/storage-error.ts';
import { openControlPort } from '../../membership/control-port.ts';
import { RemoteFiles, serveFiles } from '../../membership/transfer/files.ts';
import { type PieceReceivers, PieceSender, servePieces } from '../../membership/transfer/pieces.ts';
import { type Context, times } from '../context.ts';
import type { Group } from '../group/group.ts';
import type { Retained } from '../group/retained.ts';
import { WorkerError } from '../termination.ts';
import { jobStorage } from './job-storage.ts';
import { checkpointDirectory } from './restore.ts';
import type { TransferCounter } from './transfer-counter.ts';

export interface ShardGroup extends ShardWriters {
  /** checkpoint.directory, as rank 0 resolves it. */
  directory: string;
  /** Set if this rank cannot access `directory` itself, and so reads and writes its files through rank 0. */
  isRemote?: boolean;
  receivers: PieceReceivers;
  /** Sends tensor values to other ranks from the main thread. */
  peers: Peers;
  /** The tensors that receive values from other ranks, by name. Initially, they are the state's host tensors. */
  targets: Map<string, HostTensor>;
}

export type PieceExchange = Pick<ShardGroup, 'allGather' | 'receivers' | 'peers' | 'targets'>;

/** Resolves to true if `agrees` is true on every rank. All ranks must call it concurrently. */
export async function allAgree({ allGather }: ShardGroup, channel: string, agrees: boolean): Promise<boolean> {
  return !(await allGather(channel, String(agrees))).includes('false');
}

interface ShardOptions {
  group: Group;
  retained: Retained;
  sharding: ShardingKind;
  /** Counts the checkpoint bytes read, including those that other ranks read through this rank. */
  reading: TransferCounter;
  onFailure: (error: unknown) => void;
  probed: Promise<Probed> | undefined;
}

export interface Probed {
  directory: string;
  remoteRanks: number[];
}

/**
 * Gives this rank access to its shard files, and connects it to the other ranks. All ranks must call it concurrently.
 * @param open collects the resources that must be closed before the next attempt
 * @throws WorkerError on rank 0 if `Full` sharding is used without shared storage; StorageError
 */
export async function openShardGroup(
  context: Context,
  options: ShardOptions,
  buffer: TrainingState,
  open: DisposableStack,
): Promise<ShardGroup> {
  return {
    rank: context.config.rank,
    ...(await exchangePieces(context, options, buffer, open)),
    ...(await openFiles(context, options, buffer, open)),
  };
}

/**
 * Exchanges addresses with the other ranks, and starts accepting tensor values from them. Received values are stored,
 * and forwarded to any other ranks that need them. After this call, all ranks must pass a barrier before any rank sends
 * values.
 */
export async function exchangePieces(
  { config: { rank, job, startupSeconds }, environment }: Context,
  { group, retained }: Pick<ShardOptions, 'group' | 'retained'>,
  buffer: StateLayout<HostTensor>,
  open: DisposableStack,
): Promise<PieceExchange> {
  const { credentials } = group;
  // A pod's first process reuses its control port (a gRPC server). The pod's other processes open their own ports here.
  const control = retained.control ?? (await openControlPort({ host: environment.podIp, port: 0 }, credentials));
  if (control !== retained.control) open.defer(() => void control.close(0));
  const own = formatAddress({ host: (await group.host()) ?? '', port: control.port });
  const addresses = (await group.member.allGather('pieces', own)).with(0, group.rank0() ?? '');
  const timeouts = { connectTimeoutMs: times.connectMs, timeoutMs: 1000 * startupSeconds };
  const receivers = { rank, addresses, credentials, attempt: job.attempt, ...timeouts };
  const peers = open.use(new PieceSender(receivers));
  const targets = new Map(allTensors(buffer).map((tensor) => [tensor.name, tensor]));
  open.defer(
    servePieces(control, job.attempt, (piece) => {
      group.coordinator?.restartStartupTimeout();
      return distribute(piece, targets.get(piece.name)!, peers);
    }),
  );
  return { allGather: (channel, value) => group.member.allGather(channel, value), receivers, peers, targets };
}

/**
 * Opens the shard files. A rank that does not share rank 0's storage reads and writes its files through rank 0. That
 * would be too slow for `Full` sharding, which therefore requires shared storage.
 */
async function openFiles(
  context: Context,
  { group, retained, reading, onFailure, probed, sharding }: ShardOptions,
  layout: StateLayout,
  open: DisposableStack,
): Promise<Pick<ShardGroup, 'directory' | 'files' | 'isRemote'>> {
  const { config, log } = context;
  const { rank, job } = config;
  const storage = jobStorage(context);
  const { directory, remoteRanks } = await (probed ??
    (sharding === 'Full' ? requireSharedStorage : probeStorage)(context, group.member));
  if (rank === 0 && remoteRanks.length > 0) {
    const problem = notShared({ directory, remoteRanks });
    log.info(`${problem}, so their shards pass through rank 0; for faster checkpoints, ${sharedStorageAdvice}`);
    reading.totalBytes += remoteRanks.length * totalBytes(sharded(allTensors(layout)));
    open.defer(serveFiles(retained.control!.server, { directory, attempt: job.attempt, storage, onRead: reading.add }));
  }
  if (!remoteRanks.includes(rank)) return { directory, files: storage };
  const remote = new RemoteFiles(group.rank0()!, group.credentials, job.attempt, (why) => {
    const message = `could not reach the checkpoint files of rank 0: ${why}`;
    onFailure(new WorkerError({ class: 'peerLost', reason: 'PeerLost', message, blamedRank: 0 }));
  });
  open.defer(() => remote.close());
  // Access S3 files directly instead of through rank 0. For example, checkpoint.resumeFrom may point to S3.
  const at = (file: string): FileAccess => (isS3(file) ? storage : remote);
  const files: FileAccess = {
    stat: (file) => at(file).stat(file),
    read: (file, offset, target) => at(file).read(file, offset, target),
    write: (file, content) => at(file).write(file, content),
  };
  return { directory, files, isRemote: true };
}

function notShared({ directory, remoteRanks }: Probed): string {
  return `${rankNames(remoteRanks)} cannot write to checkpoint.directory (${directory}) of rank 0`;
}

/**
 * Checks that all ranks share rank 0's storage, as `Full` sharding requires. All ranks must call it concurrently.
 * @throws WorkerError on rank 0 unless all ranks see its storage; StorageError
 */
export async function requireSharedStorage(context: Context, member: Group['member']): Promise<Probed> {
  const probed = await probeStorage(context, member);
  if (context.config.rank > 0 || probed.remoteRanks.length === 0) return probed;
  const message = `the weights are sharded across pods, but ${notShared(probed)}; ${sharedStorageAdvice}`;
  throw new WorkerError({ class: 'configuration', reason: 'StorageNotShared', message, blamedRank: 0 });
}

/**
 * Finds the ranks that do not share rank 0's volume. Rank 0 writes a test file. Each rank then tries to read that file,
 * and to write a file of its own.
 */
async function probeStorage(context: Context, member: Group['member']): Promise<Probed> {
  const { rank, worldSize, processesPerWorker, job } = context.config;
  const own = checkpointDirectory(context);
  const storage = jobStorage(context);
  if (isS3(own) || worldSize === processesPerWorker) return { directory: own, remoteRanks: [] };
  const attemptPath = attemptDirectory({ directory: own, jobUid: job.uid, attempt: job.attempt });
  const probe = joinLocation(attemptPath, probeName);
  const fail = failedTo('store checkpoints', attemptPath);
  const token = JSON.stringify([own, randomUUID()]);
  if (rank === 0) await storage.write(probe, [Buffer.from(token)]).catch(fail);
  const [offered = ''] = await member.allGather('probe', rank === 0 ? token : '');
  const [directory, expected] = JSON.parse(offered) as [string, string];
  const isShared = async () => {
    if (own !== directory || (await readJson(probe, z.array(z.string()), storage))?.[1] !== expected) return false;
    await storage.write(`${probe}-${rank}`, []);
    await storage.remove(`${probe}-${rank}`);
    return true;
  };
  const isDenied = (error: Error) => ['EACCES', 'EPERM', 'EROFS'].includes(codeOf(error.cause ?? error) ?? '');
  const sees = await isShared().catch((error: Error) => (isDenied(error) ? false : fail(error)));
  const answers = await member.allGather('probe', String(sees));
  if (rank === 0) await storage.remove(probe).catch(fail);
  return { directory, remoteRanks: [...answers.keys()].filter((each) => each > 0 && answers[each] !== 'true') };
}
