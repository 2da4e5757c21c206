import { spawn } from 'node:child_process';
import { once } from 'node:events';
import path from 'node:path';
import { parseArgs } from 'node:util';
import { integerOption } from '../document.ts';

export interface Settings {
  workers: number;
  jobs: number;
  idleJobs: number;
  json: boolean;
}

/** `npm run bench -- operator [--workers N] [--jobs N] [--idle-jobs N] [--json]`. Requirements as for test:cluster. */
export async function run(argv: string[]): Promise<void> {
  const { values } = parseArgs({
    args: argv,
    options: {
      workers: { type: 'string', default: '1000' },
      jobs: { type: 'string', default: '200' },
      'idle-jobs': { type: 'string', default: '1000' },
      json: { type: 'boolean', default: false },
    },
  });
  const settings: Settings = {
    workers: integerOption('workers', values.workers, 2, 1024),
    jobs: integerOption('jobs', values.jobs, 1, 10_000),
    idleJobs: integerOption('idle-jobs', values['idle-jobs'], 1, 10_000),
    json: values.json,
  };
  const measure = [process.execPath, path.join(import.meta.dirname, 'measure.ts'), JSON.stringify(settings)];
  const cluster = path.join(import.meta.dirname, '../../cluster/main.ts');
  const child = spawn(process.execPath, [cluster, '--control-plane', '--', ...measure], { stdio: 'inherit' });
  const [code] = (await once(child, 'exit')) as [number | null];
  process.exitCode = code ?? 1;
}
