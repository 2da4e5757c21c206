import { availableParallelism } from 'node:os';
import { defaultChannels, startChannels } from '../../communication/channels.ts';
import { hasTwoLevels } from '../../communication/schedule/sharding.ts';
import type { AllReducePlan, LinkConstants } from '../../communication/types.ts';
import type { BuildSummary, DeviceHandshake } from '../../compile/summary.ts';
import { peerLostError } from '../../errors/all-reduce-error.ts';
import type { PeerInfo } from '../../membership/generated/control.ts';
import { type Attempt, reportWarning } from '../attempt.ts';
import type { ComputeLink } from '../compute/link.ts';
import type { GradientAllReduce } from '../compute/messages.ts';
import { times } from '../context.ts';
import { listenAddress } from '../environment.ts';
import { diagnose } from '../fabric/diagnosis.ts';
import type { Group } from '../group/group.ts';
import { WorkerError } from '../termination.ts';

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
  /**
   * Overwrites tensors with rank 0's values. All ranks must call it, but they may arrive at any time: the collective
   * and its timeout begin only when the last rank has called. If unset, tensors are sent over gRPC.
   */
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
  const { config, environment, telemetry, compute, failure } = attempt;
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
    minTimeoutMs: compute.passes.minTimeoutMs,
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
    broadcast: async (tensors) => {
      await group.member.allGather('broadcast', '');
      await compute.broadcast(tensors);
    },
    abort: () => {}, // Closing the compute thread cancels its collectives.
    close: async () => {},
  };
}
