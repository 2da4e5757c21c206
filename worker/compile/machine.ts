import type { ShardingKind } from '@hayate/crds/memory.ts';
import type { PodResources } from '@hayate/crds/pod-resources.ts';
import type { Link } from '../communication/schedule/cost.ts';
import type { EngineSettings } from '../engine/engine.ts';
import type { GpuModel } from '../engine/gpu-models.ts';
import type { MemoryOptions } from './plan-target.ts';
import type { PodRanks } from './planned-sharding.ts';
import type { KernelWork } from './recomputation/costs.ts';

/**
 * What a job runs on, as the cost model sees it. It follows from the job's spec and the model of the device. Nothing is
 * measured, so that every rank, every restart and `hayate plan` choose the same plan.
 */
export interface Machine extends Required<PodRanks> {
  device: EngineSettings['device'];
  precision: EngineSettings['precision'];
  /** The memory budget of a rank, or infinity. */
  deviceBytes: number;
  /** The host memory of a pod, or infinity. */
  hostBytes: number;
  /** Whether the planner may rely on all pods writing to the checkpoint directory. */
  hasSharedStorage: boolean;
  speeds: Speeds;
  link: Record<keyof Link, number>;
}

/** The speeds that the kernels of one rank attain. */
export interface Speeds {
  matmulFlopsPerSecond: number;
  attentionFlopsPerSecond: number;
  memoryBytesPerSecond: number;
  /** The time to launch a kernel that is not fused. */
  kernelSeconds: number;
  /** The time to launch a segment, including the cost of the fusion that is lost at its borders. */
  segmentSeconds: number;
  /** The fixed time of each collective in a sharded step. On a CPU, it is spent waking communication threads. */
  collectiveSeconds: number;
  /** The time between two steps, for loading a batch and reporting. It is 0 on a GPU, which computes meanwhile. */
  stepSeconds: number;
}

export type LinkOverrides = { [Figure in keyof Link]?: number | undefined };

/** The part of a {@link Machine} that a job's spec states. */
export interface MachineOptions extends MemoryOptions {
  /** Defaults to one rank. */
  ranks?: PodRanks;
  /** `communication.bandwidth`. */
  bitsPerSecond?: number | undefined;
  /** Overrides the assumed properties of the network. */
  link?: LinkOverrides | undefined;
  pod?: PodResources | undefined;
  /** See `memory.sharding`. Defaults to `Auto`. */
  sharding?: ShardingKind | 'Auto' | undefined;
}

/** The network that is assumed by default: ordinary Ethernet. */
const defaultLink = { bitsPerSecond: 25e9, latencySeconds: 50e-6 };

/** The fractions of a GPU's published peaks that kernels reach. Fitted to the H200 times in docs/benchmarks.md. */
const gpuEfficiency = { matmul: 0.65, attention: 0.3, memory: 0.55 };
/** NCCL's bus bandwidth on 8 H100 is 370 of NVLink's 450 GB/s (NVIDIA/nccl-tests#212). */
const gpuLinkEfficiency = 0.82;

/** One core of a 2 GHz Xeon with XLA. Steps of small transformers took 1.1 to 1.3 times the estimate. */
const core = { flopsPerSecond: 4e10, memoryBytesPerSecond: 4e9 };
/** Cores beyond this number add no memory bandwidth. */
const maxCoresForMemory = 8;
/** The bus bandwidth of a host's loopback device. */
const loopbackBitsPerSecond = 16e9;

/** @param gpu undefined for CPUs */
export function machineOf(
  options: MachineOptions,
  gpu: GpuModel | undefined,
  precision: EngineSettings['precision'],
): Machine {
  const { worldSize = 1, ranksPerPod = 1 } = options.ranks ?? {};
  const { cpus = ranksPerPod, memoryBytes, hasSharedStorage = true } = options.pod ?? {};
  const { link = {} } = options;
  const localBitsPerSecond = gpu ? 8 * gpuLinkEfficiency * gpu.linkBytesPerSecond : loopbackBitsPerSecond;
  return {
    device: gpu ? 'gpu' : 'cpu',
    precision,
    worldSize,
    ranksPerPod,
    deviceBytes: options.budgetBytes ?? Infinity,
    // By default, assume that a node has at least as much host memory as GPU memory.
    hostBytes: memoryBytes ?? ranksPerPod * (gpu?.memoryBytes ?? Infinity),
    // If the user chose `Full`, assume shared storage: the operator and the workers verify it.
    hasSharedStorage: hasSharedStorage || options.sharding === 'Full',
    // A CPU request is a minimum, so a rank with less than one core usually still gets one.
    speeds: gpu ? gpuSpeeds(gpu, precision) : cpuSpeeds(Math.max(1, cpus / ranksPerPod)),
    link: {
      bitsPerSecond: link.bitsPerSecond ?? options.bitsPerSecond ?? defaultLink.bitsPerSecond,
      localBitsPerSecond: link.localBitsPerSecond ?? localBitsPerSecond,
      latencySeconds: link.latencySeconds ?? defaultLink.latencySeconds,
    },
  };
}

function gpuSpeeds(gpu: GpuModel, precision: EngineSettings['precision']): Speeds {
  return {
    matmulFlopsPerSecond: gpuEfficiency.matmul * gpu.flopsPerSecond[precision],
    attentionFlopsPerSecond: gpuEfficiency.attention * gpu.flopsPerSecond[precision],
    memoryBytesPerSecond: gpuEfficiency.memory * gpu.memoryBytesPerSecond,
    kernelSeconds: 2e-6,
    segmentSeconds: 50e-6,
    collectiveSeconds: 0,
    stepSeconds: 0,
  };
}

/** XLA computes bfloat16 in float32 on CPUs, so the precision does not change the speed of arithmetic. */
function cpuSpeeds(cores: number): Speeds {
  return {
    matmulFlopsPerSecond: cores * core.flopsPerSecond,
    attentionFlopsPerSecond: (cores * core.flopsPerSecond) / 4,
    memoryBytesPerSecond: Math.min(cores, maxCoresForMemory) * core.memoryBytesPerSecond,
    kernelSeconds: 2e-6,
    segmentSeconds: 100e-6,
    collectiveSeconds: 1e-3,
    stepSeconds: 500e-6,
  };
}

/** The roofline model (Williams et al., 2009): each kernel is bound by either arithmetic or memory traffic. */
export function secondsOfKernels(kernels: readonly KernelWork[], speeds: Speeds): number {
  let seconds = 0;
  for (const { flops, bytes, kind } of kernels) {
    const flopsPerSecond = kind === 'attention' ? speeds.attentionFlopsPerSecond : speeds.matmulFlopsPerSecond;
    seconds += Math.max(flops / flopsPerSecond, bytes / speeds.memoryBytesPerSecond);
    if (kind !== 'fused') seconds += speeds.kernelSeconds;
  }
  return seconds;
}
