import { existsSync } from 'node:fs';
import path from 'node:path';
import { cachePaths } from './cache.ts';
import { checkGpuSupport, requiredCudaLibraries, visibleGpus } from './cuda/gpu-support.ts';
import { describeNccl } from './cuda/nccl.ts';
import type { Machine } from './hardware.ts';
import { missingComponents } from './install.ts';
import { missingXlaComponents } from './install-xla.ts';
import type { InstallTarget } from './installed.ts';
import { inspectMachine, missingPrerequisites } from './machine.ts';
import type { Probe } from './probe.ts';
import { cpuRelease } from './release.ts';
import { xlaPaths } from './xla/paths.ts';

const titles = {
  cpu: 'the native engine (libtensorflow)',
  xla: 'the XLA engine on CPUs',
  gpu: 'the XLA engine on GPUs',
};

/** Prints each engine's installation status and missing prerequisites. Returns whether an engine is usable. */
export async function doctor(
  env: Readonly<Record<string, string | undefined>>,
  probe: (target: InstallTarget) => Promise<Probe>,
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
  for (const target of ['cpu', 'xla', 'gpu'] as const) {
    const { library, addon, needs } = installationOf(target, env);
    const probed = await probe(target);
    const advice = `run npx hayate native ${target}`;
    isUsable ||= probed.problem === undefined;
    log('');
    row(target, titles[target]);
    row('library', existsSync(library) ? library : `not installed: ${advice}`);
    row('addon', existsSync(addon) ? addon : `not built: ${advice}`);
    row('loads', probed.problem === undefined ? `yes, ${probed.version}` : `no: ${probed.problem}`);
    if (target === 'gpu') for (const [what, found] of gpuRows(machine, probed)) row(what, found);
    if (probed.problem !== undefined)
      for (const problem of missingPrerequisites(machine, needs)) row('missing', problem);
  }
  return isUsable;
}

function installationOf(target: InstallTarget, env: Readonly<Record<string, string | undefined>>) {
  if (target === 'cpu') {
    const paths = cachePaths(env, cpuRelease);
    return { ...paths, needs: missingComponents(cpuRelease, paths) };
  }
  const paths = xlaPaths(env, target === 'gpu' ? 'gpu' : 'cpu');
  return { library: paths.plugin, addon: paths.addon, needs: missingXlaComponents(paths) };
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
  const { problems } = checkGpuSupport(machine);
  const all = [...problems, ...(probed.problem === undefined ? [] : ['the engine does not load'])];
  return [
    ['GPU', described.length > 0 ? described.join('; ') : 'none found'],
    ['CUDA', `${found.length} of ${requiredCudaLibraries.length} libraries found${where}`],
    ...(probed.nccl === undefined ? [] : [['NCCL', describeNccl(probed.nccl)] satisfies [string, string]]),
    ['GPU use', all.length > 0 ? `not used: ${all.join('; ')}` : `used: ${visibleGpus(machine)[0]?.name}`],
  ];
}
