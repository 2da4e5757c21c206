import { availableParallelism } from 'node:os';
import { defaultChannels, startChannels } from '../communication/channels.ts';
import { type SentBytes, sentBytes } from '../communication/device/sent-bytes.ts';
import { type AllReduceInputs, sizes } from '../communication/schedule/plan.ts';
import type { AllReducePlan, LinkConstants } from '../communication/types.ts';
import type { Built, DeviceIntroduction } from '../compile/summary.ts';
import type { Introduction } from '../membership/generated/control.ts';
import type { GradientAllReduce } from './compute/messages.ts';
import type { ComputeLink } from './compute-link.ts';
import { type Context, times } from './context.ts';
import { listenAddress } from './environment.ts';
import type { Group } from './group.ts';

/** The result of connecting: what this rank has measured, and the facts about its training, which may have changed. */
interface Reached {
  constants: LinkConstants;
  built: Built;
}

/** Carries gradients between the ranks. */
export interface Backend {
  readonly introduction: Introduction;
  /** Goes into the plan of the exchange. */
  readonly sizes: Pick<AllReduceInputs, 'chunkBytes' | 'computeThreadBytes'>;
  /** Connects to the ranks with these introductions, and measures the links to them. All ranks call it at the same time. */
  connect: (ranks: readonly Introduction[]) => Promise<Reached>;
  /** Prepares the exchange by a plan that all ranks have agreed on. */
  open: (plan: AllReducePlan) => Promise<GradientAllReduce>;
  /** Bytes that this rank has sent in its first `steps` steps since the start. */
  sentBytes: (steps: number) => Promise<SentBytes>;
  close: () => Promise<void>;
}

export interface BackendOptions {
  group: Group;
  compute: ComputeLink;
  built: Built;
  onFailure: (error: Error) => void;
}

/** Uses NCCL if the engine computes on a GPU, else threads of this process. Throws AllReduceError `portInUse`. */
export async function openBackend(context: Context, options: BackendOptions): Promise<Backend> {
  const { device } = options.built;
  return device === undefined ? await openChannels(context, options) : overDevices(context, options, device);
}

async function openChannels(
  { config, environment }: Context,
  { group, built, onFailure }: BackendOptions,
): Promise<Backend> {
  const channels = await startChannels({
    ...listenAddress(environment, config.communication.port + 1 + (environment.process ?? 0)),
    channels: defaultChannels(availableParallelism() / config.processesPerWorker),
    rank: config.rank,
    worldSize: config.worldSize,
    ranksPerHost: config.processesPerWorker,
    fence: { jobUid: config.job.uid, attempt: config.job.attempt },
    timeoutMs: config.communication.timeoutSeconds * 1000,
    connectTimeoutMs: times.connectMs,
    transport: config.communication.transport,
  });
  channels.onFailure(onFailure);
  let opened: AllReducePlan | undefined;
  return {
    introduction: { device: 'cpu', library: '', uniqueId: new Uint8Array(), ...channels.endpoint },
    sizes: sizes.cpu,
    connect: async (ranks) => {
      const hosts = await group.hosts();
      await channels.connect(
        ranks.map((peer, rank) => ({ host: hosts[rank]!, port: peer.port, channels: peer.channels })),
      );
      const { name, reason } = channels.transport;
      const choices = [...built.choices, `gradients travel by ${name === 'tcp' ? 'TCP' : 'gRPC'}: ${reason}`];
      return { constants: await channels.calibrate(), built: { ...built, choices } };
    },
    open: async (plan) => {
      opened = plan;
      return { kind: 'host', shared: await channels.open(plan) };
    },
    sentBytes: async (steps) => sentBytes(opened, config.rank, steps),
    close: () => channels.close(),
  };
}

function overDevices(
  { config, environment, log }: Context,
  { compute, built }: BackendOptions,
  device: DeviceIntroduction,
): Backend {
  let opened: AllReducePlan | undefined;
  return {
    introduction: { ...device, port: 0, channels: 0 },
    sizes: sizes.gpu,
    connect: async ([rank0]) => {
      const settings = environment.nccl.length === 0 ? 'no NCCL_ variable is set' : environment.nccl.join(' ');
      log.info(`${device.device}, ${device.library}: ${settings}; NCCL_DEBUG=INFO says which network is taken`);
      const { constants, planned } = await compute.connect(
        (rank0 as Introduction).uniqueId,
        config.communication.timeoutSeconds * 1000,
      );
      return { constants, built: { ...built, ...planned } };
    },
    open: async (plan) => {
      opened = plan;
      return { kind: 'device', plan };
    },
    sentBytes: async (steps) => sentBytes(opened, config.rank, steps),
    close: async () => {},
  };
}
