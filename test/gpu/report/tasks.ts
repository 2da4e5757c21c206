import type { Gpu } from '../../../worker/install/cuda/gpu-support.ts';
import { type Item, titlesOf } from './items.ts';
import type { Task } from './run.ts';

export interface Host {
  /** Empty in a dry run. */
  gpus: readonly Pick<Gpu, 'uuid' | 'memoryMiB'>[];
  python: string;
  /** The versions of the modules that `python` has. */
  modules: Readonly<Record<string, string>>;
  /** The files that have `@gpu` tests. */
  testFiles: readonly string[];
  env: NodeJS.ProcessEnv;
}

/** CPUs take longer, especially to compile. */
const dryRunSlowdown = 3;

/** Decides how an item runs on a host, or why it cannot. */
export function taskOf(item: Item, { gpus, python, modules, testFiles, env }: Host): Task {
  const { name, work, minMemoryGiB = 0, imports = [] } = item;
  const [first] = gpus;
  const missing = imports.filter((module) => !(module in modules));
  if (missing.length > 0) return { name, skipped: `${python} lacks ${missing.join(', ')}; see --python` };
  if (first !== undefined && first.memoryMiB < 1024 * minMemoryGiB)
    return { name, skipped: `it needs a GPU with ${minMemoryGiB} GiB` };
  if (item.gpus === 'several' && gpus.length < 2) return { name, skipped: 'it needs several GPUs' };
  const visible = (item.gpus === undefined ? gpus.slice(0, 1) : gpus).map(({ uuid }) => uuid).join();
  const common = {
    name,
    timeoutSeconds: item.timeoutSeconds * (first ? 1 : dryRunSlowdown),
    env: {
      ...env,
      ...item.env,
      ...(first === undefined && item.dryRunEnv),
      CUDA_VISIBLE_DEVICES: visible,
      HAYATE_ENGINE: '',
      HAYATE_TEST_DEVICE: first ? 'gpu' : 'cpu',
      HAYATE_TEST_PYTHON: python,
      HF_HUB_OFFLINE: '1',
    },
  };
  if ('titles' in work) {
    const options = ['--exit', '--reporter=json-stream', `--grep=${titlesOf(work)}`];
    return { ...common, kind: 'tests', args: ['node_modules/mocha/bin/mocha.js', ...options, ...testFiles] };
  }
  const given = first ? work.bench : work.dryRun;
  if (given === undefined) return { name, skipped: 'the dry run has only one size of each benchmark' };
  const args = [
    'test/bench/main.ts',
    ...given.split(' '),
    ...(item.gpus === 'several' ? ['--world-size', String(gpus.length)] : []),
    '--json',
    ...(imports.length > 0 ? ['--python', python] : []),
  ];
  return { ...common, kind: 'bench', args };
}
