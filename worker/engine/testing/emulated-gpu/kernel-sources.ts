import { readFile, writeFile } from 'node:fs/promises';
import path from 'node:path';
import { sourceDirectory } from '../../install/cache.ts';

/** The `.cu` files of the addon, in the order in which gpu/kernels/kernels.cc joins them. */
export async function kernelFiles(): Promise<string[]> {
  const starter = await readFile(path.join(sourceDirectory, 'gpu/kernels/kernels.cc'), 'utf8');
  return [...starter.matchAll(/HAYATE_SOURCES\s+"\/([\w/]+\.cu)/g)].map(([, name]) => name as string);
}

/** Writes the kernels as C++ that emulated_kernels.h includes. Returns their names. */
export async function writeKernels(folder: string): Promise<string[]> {
  const texts = await Promise.all(
    (await kernelFiles()).map((name) => readFile(path.join(sourceDirectory, name), 'utf8')),
  );
  const text = texts.join('').replaceAll('extern __shared__', 'extern');
  const names = [...text.matchAll(/extern "C" __global__ void (\w+)\(/g)].map(([, name]) => name as string);
  await writeFile(path.join(folder, 'device_kernels.inc'), text.replaceAll('extern "C" __global__', '__global__'));
  await writeFile(path.join(folder, 'device_kernels_list.inc'), names.map((name) => `KERNEL(${name})\n`).join(''));
  return names;
}
