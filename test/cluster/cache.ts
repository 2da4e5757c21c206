import { execFileSync } from 'node:child_process';
import { existsSync, mkdirSync } from 'node:fs';
import path from 'node:path';
import { cacheRoot } from '@hayate/worker/install/cache.ts';

export function cacheDirectory(name: string): string {
  return path.join(path.dirname(cacheRoot(process.env)), name);
}

/** Returns the directory with their files. Installing them would start their services, some on all interfaces. */
export function extractDebianPackages(name: string, ...others: string[]): string {
  const cwd = cacheDirectory(name);
  const files = path.join(cwd, 'package');
  if (existsSync(files)) return files;
  mkdirSync(cwd, { recursive: true });
  const download = 'apt-get -qq -o APT::Sandbox::User=root download "$@"';
  const extract = 'for package in *.deb; do dpkg -x "$package" partial; done';
  execFileSync('sh', ['-ec', `${download}; ${extract}; mv partial package`, 'sh', name, ...others], { cwd });
  return files;
}
