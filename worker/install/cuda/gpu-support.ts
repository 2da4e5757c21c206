import path from 'node:path';

export interface Gpu {
  /** For example GPU-8932f937-…. It can be used in CUDA_VISIBLE_DEVICES, and does not depend on the device order. */
  uuid: string;
  name: string;
  driver: string;
  memoryMiB: number;
  /** For example 9.0. Undefined if the driver is too old to report it. */
  computeCapability: number | undefined;
}

/** XLA's prerequisites as detected on this machine. A field is undefined if its prerequisite is missing. */
export interface Machine {
  platform: string;
  glibc: string | undefined;
  python: string | undefined;
  pip: string | undefined;
  compiler: string | undefined;
  /** Directory that contains node_api.h. */
  nodeHeaders: string | undefined;
  freeBytes: number;
  gpus: readonly Gpu[];
  visibleDevices: string | undefined;
  /** HAYATE_GPU_MEMORY_LIMIT_MIB, or undefined for no limit. */
  memoryLimitMib: number | undefined;
  /** Paths of CUDA libraries of any version, in the dynamic linker's search order. */
  cudaFiles: readonly string[];
}

export const requiredCudaLibraries: readonly string[] = [
  'libcudart.so.13',
  'libcublas.so.13',
  'libcublasLt.so.13',
  'libcudnn.so.9',
  'libnvrtc.so.13',
];

/** The oldest driver and GPU architecture (Turing) that CUDA 13 supports. */
const oldestDriver = [580, 0] as const;
const oldestComputeCapability = 7.5;

/** The reasons why a process on this machine cannot use a GPU. Empty if it can. */
export function gpuSupportProblems(machine: Machine): string[] {
  return [...gpuProblems(machine), ...libraryProblems(machine.cudaFiles)];
}

export function visibleGpus(machine: Pick<Machine, 'gpus' | 'visibleDevices'>): readonly Gpu[] {
  return visibleDevices(machine).map(({ gpu }) => gpu);
}

/** A GPU and the CUDA_VISIBLE_DEVICES value that selects it. */
export interface VisibleDevice {
  name: string;
  gpu: Gpu;
}

export function visibleDevices({
  gpus,
  visibleDevices: names,
}: Pick<Machine, 'gpus' | 'visibleDevices'>): VisibleDevice[] {
  if (names === undefined) return gpus.map((gpu) => ({ name: gpu.uuid, gpu }));
  const visible: VisibleDevice[] = [];
  for (const name of names.split(',').map((part) => part.trim())) {
    const gpu = findGpuByName(name, gpus);
    if (gpu === undefined) break; // like the driver, ignore everything after an unknown entry
    visible.push({ name, gpu });
  }
  return visible;
}

/** Finds a GPU by index or by UUID prefix. If `name` is the id of a MIG instance, returns the first GPU. */
function findGpuByName(name: string, gpus: readonly Gpu[]): Gpu | undefined {
  if (/^\d+$/.test(name)) return gpus[Number(name)];
  if (name.startsWith('MIG-')) return gpus[0];
  return name.startsWith('GPU-') ? gpus.find(({ uuid }) => uuid.startsWith(name)) : undefined;
}

function gpuProblems(machine: Machine): string[] {
  const { gpus, visibleDevices, memoryLimitMib } = machine;
  const visible = visibleGpus(machine);
  const [first] = visible;
  if (gpus.length === 0) return ['no NVIDIA driver found (nvidia-smi is missing or lists no GPU)'];
  if (first === undefined) return [`CUDA_VISIBLE_DEVICES="${visibleDevices}" hides all ${gpus.length} GPUs`];
  const { driver } = first;
  const tooOld = `driver ${driver} is too old: CUDA 13 needs ${oldestDriver[0]} or newer; update the driver`;
  return [
    visible.length > 1 ? multipleGpusMessage(visible.length) : undefined,
    limitProblem(memoryLimitMib, first),
    architectureProblem(first),
    isAtLeast(driver, oldestDriver) ? undefined : tooOld,
  ].filter((problem) => problem !== undefined);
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
  return [`CUDA libraries are missing: ${described.join(', ')}; run npx hayate install gpu`];
}

export function architectureProblem({
  name,
  computeCapability,
}: Pick<Gpu, 'name' | 'computeCapability'>): string | undefined {
  if (computeCapability === undefined || computeCapability >= oldestComputeCapability) return undefined;
  return `the ${name} has compute capability ${computeCapability.toFixed(1)}, but CUDA 13 needs ${oldestComputeCapability} (Turing) or newer`;
}

export function isAtLeast(version: string, [major, minor]: readonly [number, number]): boolean {
  const [has = 0, hasMinor = 0] = version.split('.').map(Number);
  return has > major || (has === major && hasMinor >= minor);
}

/** The error message if several GPUs are visible. XLA would create a CUDA context on every GPU, but use only one. */
export function multipleGpusMessage(count: number): string {
  return `${count} GPUs are visible, but exactly one is required; ${oneGpuAdvice}`;
}

const oneGpuAdvice =
  'set CUDA_VISIBLE_DEVICES=0, or another GPU index (jobs that request nvidia.com/gpu get one GPU per worker)';

/** Parses HAYATE_GPU_MEMORY_LIMIT_MIB. Returns undefined if there is no limit, and NaN if it is not a number. */
export function gpuMemoryLimitMib(env: NodeJS.ProcessEnv): number | undefined {
  const limitMib = Number(env['HAYATE_GPU_MEMORY_LIMIT_MIB'] ?? 0);
  return limitMib <= 0 ? undefined : limitMib;
}

/** Returns an error message if the limit is malformed, or exceeds the GPU's memory. */
export function limitProblem(
  limitMib: number | undefined,
  gpu: { name: string; memoryMiB: number },
): string | undefined {
  if (limitMib === undefined || limitMib <= gpu.memoryMiB) return undefined;
  if (Number.isNaN(limitMib)) return 'HAYATE_GPU_MEMORY_LIMIT_MIB must be a number without a unit, such as 8192';
  return `HAYATE_GPU_MEMORY_LIMIT_MIB is ${limitMib} and the ${gpu.name} has ${gpu.memoryMiB} MiB; set a smaller limit or none`;
}
