/** An NVIDIA GPU, as nvidia-smi describes it. */
export interface Gpu {
  /** For example GPU-8932f937-…. Valid in CUDA_VISIBLE_DEVICES and, unlike an index, independent of device order. */
  uuid: string;
  name: string;
  driver: string;
  memoryMiB: number;
  /** For example 9.0. Undefined if the driver is too old to report it. */
  computeCapability: number | undefined;
}

/** XLA's prerequisites as detected on this machine. Missing ones are undefined. */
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
  /** CUDA_VISIBLE_DEVICES. */
  visibleDevices: string | undefined;
  /** HAYATE_GPU_MEMORY_LIMIT_MIB, or undefined for no limit. */
  memoryLimitMib: number | undefined;
  /** Paths of CUDA libraries of any version, in the dynamic linker's search order. */
  cudaFiles: readonly string[];
}
