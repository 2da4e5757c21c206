import { execFileSync, spawn } from 'node:child_process';
import { existsSync, mkdirSync, writeFileSync } from 'node:fs';
import path from 'node:path';
import { createInterface } from 'node:readline';
import { stringify } from 'yaml';
import { cacheDirectory } from './cache.ts';

export interface RegistryOptions {
  /** Holds the repositories. Several registries may serve the same directory. */
  directory: string;
  /** Defaults to a free port. */
  port?: number;
  isReadOnly?: boolean;
  /** The registry listens on the loopback of this process's network namespace. */
  networkPid?: number;
}

/** Starts Debian's docker-registry on loopback. It stops when disposed, or when this process dies. */
export async function startRegistry(options: RegistryOptions): Promise<Disposable & { port: number }> {
  const { directory, port = 0, isReadOnly = false, networkPid = process.pid } = options;
  const config = path.join(directory, 'registry.yaml');
  const storage = { filesystem: { rootdirectory: directory }, maintenance: { readonly: { enabled: isReadOnly } } };
  writeFileSync(config, stringify({ version: 0.1, storage, http: { addr: `127.0.0.1:${port}` } }));
  const command = ['nsenter', `--net=/proc/${networkPid}/ns/net`, installRegistry(), 'serve', config];
  const child = spawn('setpriv', ['--pdeathsig', 'KILL', ...command], { stdio: ['ignore', 'ignore', 'pipe'] });
  return await new Promise((resolve, reject) => {
    let lastLine = '';
    createInterface({ input: child.stderr }).on('line', (line) => {
      lastLine = line;
      const listening = /listening on 127\.0\.0\.1:(\d+)/.exec(line);
      if (listening) resolve({ port: Number(listening[1]), [Symbol.dispose]: () => void child.kill() });
    });
    child.on('close', () => reject(new Error(`the registry did not start: ${lastLine}`)));
  });
}

/** Only extracts the package: installing it would start a service on all interfaces. */
export function installRegistry(): string {
  const cwd = cacheDirectory('docker-registry');
  const program = path.join(cwd, 'package/usr/bin/docker-registry');
  if (existsSync(program)) return program;
  mkdirSync(cwd, { recursive: true });
  const download = 'apt-get -qq -o APT::Sandbox::User=root download docker-registry';
  execFileSync('sh', ['-c', `${download} && dpkg -x docker-registry_*.deb partial && mv partial package`], { cwd });
  return program;
}
