import { execFileSync } from 'node:child_process';
import { join } from 'node:path';
import { cacheRoot } from '../../../install/cache.ts';

/** A Python with transformers and PEFT: HAYATE_TEST_PYTHON, or a virtual environment that this installs. */
export function transformersPython(): string {
  if (process.env['HAYATE_TEST_PYTHON']) return process.env['HAYATE_TEST_PYTHON'];
  const venv = join(cacheRoot(process.env), '../transformers');
  execFileSync('python3', ['-m', 'venv', venv]);
  execFileSync(join(venv, 'bin/pip'), ['install', '--quiet', '-r', join(import.meta.dirname, 'requirements.txt')]);
  return join(venv, 'bin/python');
}
