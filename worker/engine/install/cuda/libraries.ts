import { readdirSync } from 'node:fs';
import path from 'node:path';

const cudaFile = /^lib(cudart|cublas|cublasLt|cudnn|nvrtc)\.so\.\d+$/;

/** NVIDIA's wheels are in the same site-packages directory as the CUDA plugin. */
export function nvidiaDirectory(plugin: string): string {
  return path.resolve(plugin, '../../../nvidia');
}

/**
 * Lists CUDA libraries of any version in the dynamic linker's search order: the RPATH of `plugin`, `libraryPath`
 * (LD_LIBRARY_PATH), then the system libraries in `linker` (the output of `ldconfig -p`).
 */
export function findCudaFiles(plugin: string, libraryPath: string | undefined, linker: string): string[] {
  const rpath = ['cu13/lib', 'cudnn/lib'].map((name) => path.join(nvidiaDirectory(plugin), name));
  const installed = [...rpath, ...(libraryPath ?? '').split(':')].flatMap((directory) => {
    try {
      return readdirSync(directory).map((name) => path.join(directory, name));
    } catch {
      return [];
    }
  });
  const system = [...linker.matchAll(/=> (\S+)$/gm)].map(([, file]) => file as string);
  return [...installed, ...system].filter((file) => cudaFile.test(path.basename(file)));
}
