import { createHash } from 'node:crypto';
import { availableParallelism } from 'node:os';
import type { ReportedWarning } from '@hayate/crds/warnings.ts';
import { onlyEvaluates, type Transfer } from '@hayate/crds/worker-config.ts';
import { replicaDigest } from '../../checkpoint/digest.ts';
import type { History } from '../../checkpoint/history.ts';
import { type JobIdentity, sharedParts } from '../../checkpoint/identity.ts';
import type { RunResult } from '../../checkpoint/result.ts';
import { replicated } from '../../checkpoint/shards.ts';
import type { TrainingState } from '../../checkpoint/state.ts';
import {
  allocateState,
  allTensors,
  byteChunks,
  hasShardedWeights,
  shardCount,
  totalBytes,
  withoutSlots,
} from '../../checkpoint/state-buffer.ts';
import { defaultChannels, startChannels } from '../../communication/channels.ts';
import { planAllReduce } from '../../communication/schedule/plan.ts';
import { hasTwoLevels } from '../../communication/schedule/sharding.ts';
import type { AllReducePlan, LinkConstants } from '../../communication/types.ts';
import type { BuildSummary, DeviceHandshake, IdentifiedBuild } from '../../compile/summary.ts';
import { totalSteps } from '../../data/epochs.ts';
import { peerLostError } from '../../errors/all-reduce-error.ts';
import type { PeerInfo, Start } from '../../membership/generated/control.ts';
import type { MatchSummary } from '../../models/files/initial-weights.ts';
import { type Attempt, openSaver, reportProgress, reportWarning } from '../attempt.ts';
import type { ComputeLink } from '../compute/link.ts';
import type { GradientAllReduce } from '../compute/messages.ts';
import { times } from '../context.ts';
import { listenAddress } from '../environment.ts';
import { diagnose } from '../fabric/diagnosis.ts';
import type { Group } from '../group/group.ts';
import { decodeMetadata, encodeMetadata } from '../group/metadata.ts';
import { withNewestSnapshot } from '../rollback.ts';
import { identifyBaseFiles, loadBaseModel, readsBaseInEachPod } from '../state/base-model.ts';
import { reviewEarlierWork } from '../state/earlier-work.ts';
import { expectsBroadcast, initializeWeights } from '../state/initial-weights.ts';
import { applyResume, trainingDigest, withDuration, withEarlier } from '../state/restore.ts';
import { restoreWithPeers } from '../state/restore-shards.ts';
import type { FrozenWeights, Saver } from '../state/saver.ts';
import { openShardGroup, type Probed, type ShardGroup } from '../state/shard-group.ts';
import { TransferCounter } from '../state/transfer-counter.ts';
import { WorkerError } from '../termination.ts';
import type { PreparedWeights } from './early-load.ts';

export interface RendezvousResult {
  built: BuildSummary;
  /** training.steps, or training.epochs converted to steps. */
  steps: number;
  plan: AllReducePlan;
  constants: LinkConstants;
  allReduce: GradientAllReduce;
  state: TrainingState;
  /** Writes checkpoints. Set on rank 0, or on all ranks if the state is sharded. Unset if the job only evaluates. */
  saver: Saver | undefined;
  frozen: FrozenWeights;
  shards: ShardGroup | undefined;
  /** Whether an earlier attempt already finished training. */
  isFinished: boolean;
  /** Result of the attempt that finished training. Set on rank 0 only. */
  outcome?: RunResult | undefined;
  /** Set if `state` was restored from a checkpoint or a snapshot. */
  history?: History | undefined;
  identity: JobIdentity;
  /** Warnings about what changed or was lost when the job resumed, including the warnings of earlier attempts. */
  warnings: readonly ReportedWarning[];
  resumedFrom?: string | undefined;
  initialWeights?: MatchSummary | undefined;
}

interface Parts extends PreparedWeights {
  group: Group;
  backend: Backend;
  build: IdentifiedBuild;
  /** Set on rank 0 only. */
  saver: Saver | undefined;
  probed: Promise<Probed> | undefined;
}

/** Makes all ranks agree on addresses, link speeds, the all-reduce plan and the initial state. See quorum.ts. */
export async function rendezvous(attempt: Attempt, parts: Parts): Promise<RendezvousResult> {
  const { config, telemetry, compute, retained } = attempt;
  const { group, backend, pretrained } = parts;
  const { identity: identified, layout } = parts.build;
  const { member } = group;
  const onDownload = (download: Transfer) => reportProgress(attempt, group, { download });
  const count = shardCount(layout);
  telemetry.enter('downloading');
  if (!readsBaseInEachPod(parts.build, backend, config)) pretrained.downloads.cancelInOtherPods();
  if (await pretrained.downloads.isNewJob()) await pretrained.downloads.settled();
  telemetry.enter('loading');
  const loaded = await parts.loading;
  telemetry.enter('connecting');
  const offered = await retained.snapshots?.offer();
  const snapshot = offered === undefined ? undefined : { metadata: offered, port: retained.control?.port ?? 0 };
  const ranks = await member.sharePeerInfo({ ...backend.peerInfo, host: await group.host(), snapshot, shards: count });
  const buffer = loaded?.buffer ?? retained.buffer ?? allocateState(layout);
  retained.buffer = undefined;
  const reading = new TransferCounter('checkpoint', totalBytes(allTensors(buffer)), onDownload);
  const { saver, shards } = await openStorage(attempt, parts, buffer, reading);
  group.links.connecting(ranks);
  const { built, constants: measured } = await backend.connect(ranks);
  group.links.connected();
  const constants = await member.shareConstants(measured);
  const { order, algorithm } = config.communication;
  const { buckets, awaitsAll } = built;
  const { worldSize, processesPerWorker: ranksPerHost } = config;
  const settings = { order, algorithm, deterministic: config.training.deterministic, device: backend.device };
  const plan = planAllReduce({ buckets, awaitsAll, worldSize, ranksPerHost, constants, ...settings });
  const allReduce = await backend.open(
    { ...plan, propagatesNonFinite: Boolean(config.training.maxSkippedSteps) },
    constants,
  );

  telemetry.enter('loading');
  const steps = (start?: Pick<TrainingState, 'step' | 'samples'>) =>
    totalSteps(config.training, built.datasetSize, start);
  // If the weights are not sharded, only rank 0 reads the initial weights. The other ranks receive them from rank 0.
  const lacksSource = built.hasInitialWeights && config.rank > 0 && !hasShardedWeights(layout);
  const initialize = async (refersToBase?: boolean) =>
    lacksSource
      ? undefined
      : await initializeWeights(attempt, compute, buffer, built.initialWeights, shards, pretrained, refersToBase);
  const withProgram = { ...identified, program: [...attempt.program] };
  const { restored, isRestored, savesNow } = await restoreWithPeers(
    attempt,
    { initial: buffer, steps, initialize, onRead: reading.add },
    withProgram,
    shards,
  );
  // Use the preloaded weights only if the rank has not tried to read a checkpoint. Even a failed read may have
  // overwritten those weights.
  const isLoaded = loaded !== undefined && !isRestored && restored.unusable.length === 0;
  const hasReplicated = isLoaded && !hasShardedWeights(layout);
  const isEmpty = isRestored ? restored.isPartial === true : !hasReplicated && expectsBroadcast(attempt, built);
  const needsWeights = !isRestored && !isLoaded && (!isEmpty || hasShardedWeights(layout));
  const initialWeights = needsWeights ? await initialize() : loaded?.match;
  if (config.rank === 0 && initialWeights !== undefined && !isRestored) await pretrained.checkAdapterBase();
  const { referenced, held } = await loadBaseModel(
    attempt,
    {
      built,
      compute,
      pretrained,
      group,
      retained,
      shards,
      broadcast: backend.broadcast,
      telemetry,
      onProgress: (progress) => reportProgress(attempt, group, progress),
    },
    restored,
    initialWeights,
  );
  const newest = await withNewestSnapshot(attempt, retained, ranks, held, withProgram);
  const baseFiles = await identifyBaseFiles(attempt, pretrained, newest, {
    isRestored,
    refersToBase: referenced.length > 0,
  });
  const identityAt = (start: TrainingState) => withDuration({ ...withProgram, ...baseFiles }, steps(start));
  const { outcome, unusable, otherJob, resumedFrom } = newest;
  const {
    state: local,
    history,
    warnings: raised,
    bestReset,
  } = applyResume(attempt, newest, identityAt(newest.state), steps(newest.state));
  if (config.rank === 0) raised.push(...(await reviewEarlierWork(attempt, built, newest, bestReset)));
  const isReplacing = local.step === 0 || (otherJob !== undefined && config.checkpoint.resumeFrom !== config.job.name);
  if (isReplacing && config.rank === 0) raised.push(...((await saver?.warnOfEarlierModel(config.job)) ?? []));
  if (config.rank === 0) for (const { message } of raised) attempt.log.warn(message);
  const warnings = config.rank === 0 ? withEarlier(raised, history?.warnings) : [];
  const stateDigest = isEmpty ? '' : await replicaDigest(local);
  saver?.markUnusable(unusable);
  saver?.setIdentity(identityAt(local));
  const frozen = { tensors: local.frozen ?? [], referenced, stored: restored.storedFrozen };
  saver?.setModel(built.model, frozen);
  if (config.rank === 0 && local.step < steps(local)) await saver?.checkFreeSpace(local);
  if (otherJob !== undefined && local.earlyStopping !== undefined) await saver?.inheritBest(otherJob, onDownload);
  if (savesNow) saver?.save(local, history && { ...history, warnings });
  const start = await member.ready({
    plan: [
      { name: 'the training program', digest: sha256(attempt.program) },
      { name: 'the training settings', digest: trainingDigest(config) },
      ...sharedParts(withProgram),
      { name: 'the number of steps', digest: sha256({ steps: steps() }) },
      { name: 'the graph and its memory plan', digest: built.planHash },
      { name: 'the all-reduce plan', digest: sha256(plan) },
    ],
    step: local.step,
    stateDigest,
    finished: outcome !== undefined,
    metadata:
      config.rank === 0 && retained.snapshots
        ? encodeMetadata({ ...local, history, warnings, identity: identityAt(local) })
        : undefined,
  });
  const state = await broadcastState(attempt, parts, local, start, onDownload);
  retained.buffer = buffer;
  const common = {
    built,
    plan,
    constants,
    allReduce,
    saver,
    frozen,
    shards,
    isFinished: start.finished,
    identity: identityAt(state),
    warnings,
  };
  if (config.rank > 0 && start.metadata !== undefined) {
    const shared = decodeMetadata(start.metadata);
    return {
      ...common,
      steps: steps(state),
      state: { ...state, earlyStopping: shared.earlyStopping },
      // Adopt rank 0's job identity, because rank 0 later compares this rank's snapshots with that identity. This
      // rank's own identity would not match, since its `firstBatch` digest differs.
      identity: shared.identity ?? common.identity,
      history: shared.history,
      warnings: shared.warnings ?? [],
    };
  }
  return {
    ...common,
    steps: steps(state),
    state,
    ...(state === local && { outcome, history, initialWeights, resumedFrom }),
  };
}

/**
 * If the state is sharded, opens the group of ranks that hold the shards. Also opens a Saver, so that this rank can
 * write its own shards.
 */
async function openStorage(
  attempt: Attempt,
  { group, build, saver, probed }: Parts,
  buffer: TrainingState,
  reading: TransferCounter,
): Promise<Pick<RendezvousResult, 'saver' | 'shards'>> {
  if (shardCount(buffer) === undefined) return { saver, shards: undefined };
  const { config, retained, failure, shardServices } = attempt;
  const options = { group, retained, sharding: build.sharding, reading, probed, onFailure: failure.fail };
  const shards = await openShardGroup(attempt, options, buffer, shardServices);
  const writer = onlyEvaluates(config) ? undefined : (saver ?? openSaver(attempt, shards.directory));
  writer?.setWriters(shards);
  return { saver: writer, shards };
}

function sha256(value: object): string {
  return createHash('sha256').update(JSON.stringify(value)).digest('hex');
}

/** The size of the JSON header of a state transfer. The header holds counters such as the step, padded with spaces. */
const headerBytes = 1024;

/**
 * Copies rank 0's unsharded tensors to the ranks in `fetching`, whose state differs from rank 0's. All ranks wait until
 * the copy has ended, so that the copy does not count against the timeout of the first all-reduce.
 */
async function broadcastState(
  { config: { rank }, log, compute }: Attempt,
  { group: { member, coordinator }, backend }: Parts,
  local: TrainingState,
  { step, stateDigest, fetching }: Start,
  onProgress: (progress: Transfer) => void,
): Promise<TrainingState> {
  if (fetching.length === 0) return local;
  const { tensors, frozen = [], earlyStopping: _, ...counters } = local;
  // At step 0, do not send the optimizer state, because every rank can initialize that state itself.
  const sent = replicated(step === 0 ? withoutSlots(allTensors(local)) : allTensors(local));
  const header = Buffer.from(JSON.stringify(counters).padEnd(headerBytes));
  if (fetching.includes(rank)) log.info(`fetching rank 0's state of step ${step}: the local state differs`);
  // With NCCL, every rank must join the broadcast. A rank that already has rank 0's state gets the same bytes again.
  await backend.broadcast?.(sent);
  const chunks = [header, ...(backend.broadcast ? [] : sent.flatMap(({ data }) => byteChunks(data)))];
  if (!fetching.includes(rank)) {
    const totalBytes = fetching.length * chunks.reduce((sum, { length }) => sum + length, 0);
    const sending = new TransferCounter('broadcast', totalBytes, onProgress);
    await (coordinator?.offerState(chunks, fetching, sending.add) ?? member.fetchState([]));
    return local;
  }
  const received = withoutSlots(allTensors(local)).map(({ name }) => name);
  await Promise.all([member.fetchState(chunks), step === 0 && compute.initialize({ state: local, received })]);
  const state = { ...(JSON.parse(header.toString()) as typeof counters), tensors, frozen };
  if ((await replicaDigest(state)) === stateDigest) return state;
  const message = `rank ${rank} could not use rank 0's state: digest mismatch`;
  throw new WorkerError({ class: 'peerLost', reason: 'StateCorrupt', message, blamedRank: 0 });
}

interface ConnectResult {
  constants: LinkConstants;
  built: BuildSummary;
}

/** A communication backend, as in torch.distributed. */
export interface Backend {
  readonly peerInfo: PeerInfo;
  /** The device whose memory the all-reduce reads. A GPU engine without NCCL reduces on the CPU. */
  readonly device: 'cpu' | 'gpu';
  /** Connects to all ranks and calibrates the links. All ranks must call it concurrently. */
  connect: (ranks: readonly PeerInfo[]) => Promise<ConnectResult>;
  open: (plan: AllReducePlan, constants: LinkConstants) => Promise<GradientAllReduce>;
  /** Overwrites tensors with rank 0's values. All ranks must call it together. If unset, tensors are sent over gRPC. */
  broadcast?: ComputeLink['broadcast'];
  /** Called when `rank` is lost. Wakes all threads that are blocked waiting for a peer. */
  abort: (rank: number) => void;
  close: () => Promise<void>;
}

/** Opens NCCL if the engine has it, and CPU communication threads otherwise. Throws AllReduceError `portInUse`. */
export async function openBackend(attempt: Attempt, group: Group, built: BuildSummary): Promise<Backend> {
  const { device } = built;
  return device === undefined ? await openChannels(attempt, group, built) : openNccl(attempt, group, built, device);
}

async function openChannels(attempt: Attempt, group: Group, built: BuildSummary): Promise<Backend> {
  const { config, environment, telemetry, failure } = attempt;
  const channels = await startChannels({
    ...listenAddress(environment, config.communication.port + 1 + (environment.process ?? 0)),
    channels: Math.max(
      hasTwoLevels(built.buckets) ? 2 : 1,
      defaultChannels(availableParallelism() / config.processesPerWorker),
    ),
    rank: config.rank,
    worldSize: config.worldSize,
    ranksPerHost: config.processesPerWorker,
    fence: { jobUid: config.job.uid, attempt: config.job.attempt },
    credentials: group.credentials,
    timeoutMs: config.communication.timeoutSeconds * 1000,
    connectTimeoutMs: times.connectMs,
    transport: config.communication.transport,
  });
  channels.onFailure(failure.fail);
  return {
    peerInfo: { device: 'cpu', library: '', uniqueId: new Uint8Array(), ncclHosts: [], ...channels.endpoint },
    device: 'cpu',
    connect: async (ranks) => {
      await channels.connect(
        ranks.map((peer) => ({ host: peer.host ?? '', port: peer.port, channels: peer.channels })),
      );
      const { name, reason } = channels.transport;
      telemetry.connected({ name });
      const choices = [...built.choices, `all-reduce uses ${name}: ${reason}`];
      return { constants: await channels.calibrate(), built: { ...built, choices } };
    },
    open: async (plan) => ({ kind: 'host', shared: await channels.open(plan) }),
    abort: (rank) => channels.abort(peerLostError(rank, 'the group has declared it lost')),
    close: () => channels.close(),
  };
}

function openNccl(attempt: Attempt, group: Group, built: BuildSummary, device: DeviceHandshake): Backend {
  const { config, environment, log, fabric, telemetry, compute } = attempt;
  const { hosts: ncclHosts = [], node } = fabric?.() ?? {};
  return {
    peerInfo: { ...device, port: 0, channels: 0, ncclHosts, node, planHash: built.planHash },
    device: 'gpu',
    connect: async ([rank0]) => {
      const settings = environment.nccl.length === 0 ? 'no NCCL_ variable is set' : environment.nccl.join(' ');
      log.info(`${device.device}, ${device.library}: ${settings}; connecting the GPUs`);
      const { constants } = await compute.connect(
        (rank0 as PeerInfo).uniqueId,
        config.communication.timeoutSeconds * 1000,
      );
      if (fabric !== undefined) {
        const { network, warnings, failure } = diagnose(fabric());
        if (failure !== undefined) throw new WorkerError(failure);
        log.info(`NCCL uses the network ${network.name}; nodes: ${network.nodes}`);
        telemetry.connected(network);
        for (const warning of warnings) reportWarning(attempt, group, warning);
      }
      return { constants, built };
    },
    open: async (plan, constants) => ({ kind: 'device', plan, constants }),
    broadcast: (tensors) => compute.broadcast(tensors),
    abort: () => {}, // Closing the compute thread cancels its collectives.
    close: async () => {},
  };
}
