import path from 'node:path';
import type { Gpu, Machine } from '../hardware.ts';
import { limitProblem } from './memory-limit.ts';
import { cudaDriver, cudaVersion } from './wheels.ts';

/** The libraries TensorFlow requires for GPU support, their dependencies, and libnvrtc for the custom kernels. */
export const requiredCudaLibraries: readonly string[] = [
  'libcudart.so.12',
  'libcublas.so.12',
  'libcublasLt.so.12',
  'libcufft.so.11',
  'libcusolver.so.11',
  'libcusparse.so.12',
  'libcudnn.so.9',
  'libnvJitLink.so.12',
  'libnvrtc.so.12',
];

/** The oldest driver for CUDA 12. */
const oldestDriver = [525, 60] as const;
/**
 * The oldest driver that compiles PTX 8.5. For GPUs above {@link machineCodeUpTo}, TensorFlow ships some kernels only
 * as PTX.
 */
const oldestForPtx = [555, 42] as const;
/** The highest compute capability for which TensorFlow's library has machine code of all kernels. */
const machineCodeUpTo = 8.9;

export interface GpuSupport {
  isUsed: boolean;
  /** Reasons why no GPU can be used. Empty if one can. */
  problems: readonly string[];
  /** Non-fatal warnings. */
  notes: readonly string[];
}

/** Checks whether a process on this machine can use a GPU. */
export function checkGpuSupport(machine: Machine): GpuSupport {
  const visible = visibleGpus(machine);
  const problems = [...gpuProblems(machine, visible), ...libraryProblems(machine.cudaFiles)];
  return { isUsed: problems.length === 0, problems, notes: problems.length === 0 ? notesOn(visible) : [] };
}

/** The GPUs selected by CUDA_VISIBLE_DEVICES. */
export function visibleGpus(machine: Pick<Machine, 'gpus' | 'visibleDevices'>): readonly Gpu[] {
  return visibleDevices(machine).map(({ gpu }) => gpu);
}

/** A GPU and the CUDA_VISIBLE_DEVICES value that selects it. */
export interface VisibleDevice {
  name: string;
  gpu: Gpu;
}

/** {@link visibleGpus} with their names. */
export function visibleDevices({
  gpus,
  visibleDevices: names,
}: Pick<Machine, 'gpus' | 'visibleDevices'>): VisibleDevice[] {
  if (names === undefined) return gpus.map((gpu) => ({ name: gpu.uuid, gpu }));
  const visible: VisibleDevice[] = [];
  for (const name of names.split(',').map((part) => part.trim())) {
    const gpu = gpuCalled(name, gpus);
    if (gpu === undefined) break; // like the driver, ignore everything after an unknown entry
    visible.push({ name, gpu });
  }
  return visible;
}

/** `name` is an index, a UUID prefix or a MIG instance, which counts as one GPU. */
function gpuCalled(name: string, gpus: readonly Gpu[]): Gpu | undefined {
  if (/^\d+$/.test(name)) return gpus[Number(name)];
  if (name.startsWith('MIG-')) return gpus[0];
  return name.startsWith('GPU-') ? gpus.find(({ uuid }) => uuid.startsWith(name)) : undefined;
}

function gpuProblems({ gpus, visibleDevices, memoryLimitMib }: Machine, visible: readonly Gpu[]): string[] {
  const [first] = visible;
  if (gpus.length === 0) return ['no NVIDIA driver found (nvidia-smi is missing or lists no GPU)'];
  if (first === undefined) return [`CUDA_VISIBLE_DEVICES="${visibleDevices}" hides all ${gpus.length} GPUs`];
  const { driver, name, computeCapability } = first;
  const others = [
    visible.length > 1 ? multipleGpusMessage(visible.length) : undefined,
    limitProblem(memoryLimitMib, first),
  ];
  const problems = others.filter((problem) => problem !== undefined);
  if (!isAtLeast(driver, oldestDriver)) {
    problems.push(`driver ${driver} is too old: CUDA 12 needs ${oldestDriver[0]} or newer; update the driver`);
  } else if ((computeCapability ?? 0) > machineCodeUpTo && !isAtLeast(driver, oldestForPtx)) {
    problems.push(`driver ${driver} is too old for the kernels of the ${name}: it needs ${oldestForPtx[0]} or newer`);
  }
  return problems;
}

function libraryProblems(files: readonly string[]): string[] {
  const names = new Set(files.map((file) => path.basename(file)));
  const missing = requiredCudaLibraries.filter((soname) => !names.has(soname));
  if (missing.length === 0) return [];
  const described = missing.map((soname) => {
    const stem = soname.slice(0, soname.lastIndexOf('.') + 1);
    const others = [...names].filter((name) => name.startsWith(stem));
    return others.length === 0 ? soname : `${soname} (${others.join(', ')} has the wrong major version)`;
  });
  return [`CUDA libraries are missing: ${described.join(', ')}; run npx hayate native gpu`];
}

function notesOn(visible: readonly Gpu[]): string[] {
  const notes: string[] = [];
  const driver = visible[0]?.driver ?? '';
  if (!isAtLeast(driver, cudaDriver)) {
    notes.push(
      `driver ${driver} is older than CUDA ${cudaVersion}'s own (${cudaDriver.join('.')}); relying on CUDA 12 minor version compatibility`,
    );
  }
  return notes;
}

/** Whether a version such as `535.104.05` is at least `major`.`minor`. */
export function isAtLeast(version: string, [major, minor]: readonly [number, number]): boolean {
  const [has = 0, hasMinor = 0] = version.split('.').map(Number);
  return has > major || (has === major && hasMinor >= minor);
}

/** Each process uses one GPU, but TensorFlow would allocate memory on all visible ones. */
export function multipleGpusMessage(count: number): string {
  return `${count} GPUs are visible, but exactly one is required; ${oneGpuAdvice}`;
}

export const oneGpuAdvice =
  'set CUDA_VISIBLE_DEVICES=0, or another GPU index (jobs that request nvidia.com/gpu get one GPU per worker)';
