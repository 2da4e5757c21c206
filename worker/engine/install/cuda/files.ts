import { readdirSync } from 'node:fs';
import path from 'node:path';
import { cudaLibraryFolder } from './install.ts';

const cudaFile = /^lib(cudart|cublas|cublasLt|cudnn|cufft|cusolver|cusparse|nvJitLink|nvrtc|nccl)\.so\.\d+$/;

/**
 * Lists CUDA libraries of any version in the dynamic linker's search order: `libraryPath` (LD_LIBRARY_PATH), the cache
 * at `root`, then the system libraries in `linker` (the output of `ldconfig -p`).
 */
export function findCudaFiles(root: string, libraryPath: string | undefined, linker: string): string[] {
  const folders = (libraryPath ?? '').split(':').filter((folder) => folder !== '');
  const installed = [...folders, cudaLibraryFolder(root)].flatMap((folder) => {
    try {
      return readdirSync(folder).map((name) => path.join(folder, name));
    } catch {
      return [];
    }
  });
  const system = [...linker.matchAll(/=> (\S+)$/gm)].map(([, file]) => file as string);
  return [...installed, ...system].filter((file) => cudaFile.test(path.basename(file)));
}
