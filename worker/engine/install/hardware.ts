/** An NVIDIA GPU, as nvidia-smi describes it. */
export interface Gpu {
  /** As GPU-8932f937-…, for CUDA_VISIBLE_DEVICES. Unlike a number it does not depend on the order in which a program counts GPUs. */
  uuid: string;
  name: string;
  driver: string;
  memoryMiB: number;
  /** For example 9.0. Undefined if the driver is too old to say. */
  computeCapability: number | undefined;
}

/** What installing the native engine needs, as found on this machine. Undefined: missing. */
export interface Machine {
  platform: string;
  glibc: string | undefined;
  python: string | undefined;
  pip: string | undefined;
  compiler: string | undefined;
  /** Folder with node_api.h. */
  nodeHeaders: string | undefined;
  freeBytes: number;
  gpus: readonly Gpu[];
  /** CUDA_VISIBLE_DEVICES. */
  visibleDevices: string | undefined;
  /** HAYATE_GPU_MEMORY_LIMIT_MIB. Undefined: no limit. */
  memoryLimitMib: number | undefined;
  /** Paths of the libraries of CUDA that programs can find here, of any version. If a name is there twice, programs load the first. */
  cudaFiles: readonly string[];
}
