import { existsSync } from 'node:fs';
import path from 'node:path';
import { type CachePaths, cachePaths } from './cache.ts';
import { checkGpuSupport, requiredCudaLibraries, visibleGpus } from './cuda/gpu-support.ts';
import { describeNccl } from './cuda/nccl.ts';
import type { Machine } from './hardware.ts';
import { missingComponents } from './install.ts';
import { inspectMachine, missingPrerequisites } from './machine.ts';
import type { Probe } from './probe.ts';
import { cpuRelease, gpuRelease, type Release } from './release.ts';

/** Prints the native engine's installation status and missing prerequisites. Returns whether an engine is usable. */
export async function doctor(
  env: Readonly<Record<string, string | undefined>>,
  probe: (release: Release) => Promise<Probe>,
  log: (line: string) => void,
): Promise<boolean> {
  const row = (what: string, found: string) => log(`${what.padEnd(9)} ${found}`);
  const { root } = cachePaths(env, cpuRelease);
  const machine = await inspectMachine(root, env);
  row('cache', root);
  row('node', `${process.version}, ${machine.platform}, glibc ${machine.glibc ?? 'none'}`);
  row('python3', machine.python ?? 'none');
  row('pip', machine.pip ?? 'none');
  row('compiler', machine.compiler ?? 'none');
  let isUsable = false;
  for (const release of [cpuRelease, gpuRelease]) {
    const paths = cachePaths(env, release);
    const probed = await probe(release);
    isUsable ||= probed.problem === undefined;
    log('');
    for (const [what, found] of releaseRows(release, paths, probed)) row(what, found);
    if (release.device === 'gpu') for (const [what, found] of gpuRows(machine, probed)) row(what, found);
    if (probed.problem !== undefined) {
      for (const problem of missingPrerequisites(release, machine, await missingComponents(release, paths)))
        row('missing', problem);
    }
  }
  return isUsable;
}

function releaseRows({ device, name }: Release, paths: CachePaths, probed: Probe): [string, string][] {
  const advice = `run npx hayate native ${device}`;
  return [
    [device === 'cpu' ? 'on CPUs' : 'on GPUs', `TensorFlow ${name}`],
    ['library', existsSync(paths.library) ? paths.library : `not installed: ${advice}`],
    ['addon', existsSync(paths.addon) ? paths.addon : `not built: ${advice}`],
    ['loads', probed.problem === undefined ? `yes, TensorFlow ${probed.version}` : `no: ${probed.problem}`],
  ];
}

/** Report rows for the GPUs, CUDA, NCCL and whether a GPU will be used. */
export function gpuRows(machine: Machine, probed: Probe): [string, string][] {
  const { gpus, cudaFiles } = machine;
  const described = gpus.map(({ name, driver, memoryMiB }) => `${name}, driver ${driver}, ${memoryMiB} MiB`);
  const found = requiredCudaLibraries.flatMap(
    (soname) => cudaFiles.find((file) => path.basename(file) === soname) ?? [],
  );
  const directories = [...new Set(found.map((file) => path.dirname(file)))];
  const where = found.length === 0 ? '' : ` in ${directories.join(', ')}`;
  const { problems, notes } = checkGpuSupport(machine);
  const all = [...problems, ...(probed.problem === undefined ? [] : ['the engine does not load'])];
  return [
    ['GPU', described.length > 0 ? described.join('; ') : 'none found'],
    ['CUDA', `${found.length} of ${requiredCudaLibraries.length} libraries found${where}`],
    ...(probed.nccl === undefined ? [] : [['NCCL', describeNccl(probed.nccl)] satisfies [string, string]]),
    ['GPU use', all.length > 0 ? `not used: ${all.join('; ')}` : `used: ${visibleGpus(machine)[0]?.name}`],
    ...notes.map((note): [string, string] => ['note', note]),
  ];
}
