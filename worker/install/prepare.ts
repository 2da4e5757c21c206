import { existsSync } from 'node:fs';
import path from 'node:path';
import { cacheRoot } from './cache.ts';
import { gpuSupportProblems, type Machine, requiredCudaLibraries, visibleGpus } from './cuda/gpu-support.ts';
import { describeNccl } from './cuda/nccl.ts';
import { installXla, missingXlaComponents } from './install.ts';
import { InstallError } from './install-error.ts';
import { inspectMachine, missingPrerequisites } from './machine.ts';
import { type Probe, probeInSubprocess } from './probe.ts';
import { xlaPaths } from './xla/paths.ts';

/** Warns if the XLA addon must be rebuilt because its C++ sources changed. Until then, local jobs use wasm. */
export function upgradeWarnings(env: NodeJS.ProcessEnv): string[] {
  const { plugin, addon, isExternal } = xlaPaths(env, 'cpu');
  if (env['HAYATE_ENGINE'] || isExternal || !existsSync(plugin) || existsSync(addon)) return [];
  return ["XLA's addon is not compiled for these sources, so CPU jobs use the wasm engine; run npx hayate install cpu"];
}

export async function prepareEngine(
  command: 'cpu' | 'gpu' | 'doctor',
  env: NodeJS.ProcessEnv,
  log: (line: string) => void,
  logError: (line: string) => void,
  platform = `${process.platform}-${process.arch}`,
): Promise<number> {
  if (platform !== 'linux-x64') {
    logError(`XLA requires linux-x64, and this machine is ${platform}; use the default wasm engine here`);
    return 1;
  }
  if (command === 'doctor') return (await doctor(env, log)) ? 0 : 1;
  try {
    const { root } = await installXla(command, env, log);
    const probed = await probeInSubprocess(command, env);
    if (probed.problem !== undefined) throw new InstallError([probed.problem]);
    if (command === 'cpu') {
      log(`XLA for CPUs is ready in ${root} and is now the default engine; set HAYATE_ENGINE=wasm to opt out`);
      return 0;
    }
    log(`XLA for GPUs is ready in ${root}`);
    const problems = gpuSupportProblems(await inspectMachine(root, env));
    for (const problem of problems) log(`no GPU is usable on this machine: ${problem}`);
    return 0;
  } catch (error) {
    const { syscall, message } = error as NodeJS.ErrnoException;
    if (error instanceof InstallError) for (const problem of error.problems) logError(problem);
    else if (syscall === undefined) throw error;
    else logError(`cannot install into ${cacheRoot(env)} (${message}); set XDG_CACHE_HOME to a writable directory`);
    return 1;
  }
}

/** Prints XLA's installation status and missing prerequisites for CPU and GPU. Returns true if either device works. */
async function doctor(env: NodeJS.ProcessEnv, log: (line: string) => void): Promise<boolean> {
  const row = (what: string, found: string) => log(`${what.padEnd(9)} ${found}`);
  const root = cacheRoot(env);
  const machine = await inspectMachine(root, env);
  row('cache', root);
  row('node', `${process.version}, ${machine.platform}, glibc ${machine.glibc ?? 'none'}`);
  row('python3', machine.python ?? 'none');
  row('pip', machine.pip ?? 'none');
  row('compiler', machine.compiler ?? 'none');
  let isUsable = false;
  for (const device of ['cpu', 'gpu'] as const) {
    const paths = xlaPaths(env, device);
    const { plugin, addon } = paths;
    const probed = await probeInSubprocess(device, env);
    const advice = `run npx hayate install ${device}`;
    isUsable ||= probed.problem === undefined;
    log('');
    row(device, `XLA for ${device.toUpperCase()}s`);
    row('plugin', existsSync(plugin) ? plugin : `not installed: ${advice}`);
    row('addon', existsSync(addon) ? addon : `not built: ${advice}`);
    row('loads', probed.problem === undefined ? `yes, ${probed.version}` : `no: ${probed.problem}`);
    if (device === 'gpu') for (const [what, found] of gpuRows(machine, probed)) row(what, found);
    if (probed.problem !== undefined)
      for (const problem of missingPrerequisites(machine, missingXlaComponents(paths))) row('missing', problem);
  }
  return isUsable;
}

export function gpuRows(machine: Machine, probed: Probe): [string, string][] {
  const { gpus, cudaFiles } = machine;
  const described = gpus.map(({ name, driver, memoryMiB }) => `${name}, driver ${driver}, ${memoryMiB} MiB`);
  const found = requiredCudaLibraries.flatMap(
    (soname) => cudaFiles.find((file) => path.basename(file) === soname) ?? [],
  );
  const directories = [...new Set(found.map((file) => path.dirname(file)))];
  const where = found.length === 0 ? '' : ` in ${directories.join(', ')}`;
  const all = [...gpuSupportProblems(machine), ...(probed.problem === undefined ? [] : ['the engine does not load'])];
  return [
    ['GPU', described.length > 0 ? described.join('; ') : 'none found'],
    ['CUDA', `${found.length} of ${requiredCudaLibraries.length} libraries found${where}`],
    ...(probed.nccl === undefined ? [] : [['NCCL', describeNccl(probed.nccl)] satisfies [string, string]]),
    ['GPU use', all.length > 0 ? `not used: ${all.join('; ')}` : `used: ${visibleGpus(machine)[0]?.name}`],
  ];
}
