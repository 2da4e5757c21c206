import { spawn } from 'node:child_process';
import { writeFileSync } from 'node:fs';
import path from 'node:path';
import { createInterface } from 'node:readline';
import { stringify } from 'yaml';
import { extractDebianPackages } from './cache.ts';

export interface RegistryOptions {
  /** Holds the repositories. Several registries may serve the same directory. */
  directory: string;
  /** Defaults to a free port. */
  port?: number;
  isReadOnly?: boolean;
  /** The registry listens on all addresses of this test node's isolated network, instead of on loopback. */
  networkPid?: number;
}

/** Starts Debian's docker-registry. It stops when disposed, or when this process dies. */
export async function startRegistry(options: RegistryOptions): Promise<Disposable & { port: number }> {
  const { directory, port = 0, isReadOnly = false, networkPid = process.pid } = options;
  const config = path.join(directory, 'registry.yaml');
  const storage = { filesystem: { rootdirectory: directory }, maintenance: { readonly: { enabled: isReadOnly } } };
  const host = options.networkPid === undefined ? '127.0.0.1' : '0.0.0.0';
  writeFileSync(config, stringify({ version: 0.1, storage, http: { addr: `${host}:${port}` } }));
  const program = path.join(extractDebianPackages('docker-registry'), 'usr/bin/docker-registry');
  const command = ['nsenter', `--net=/proc/${networkPid}/ns/net`, program, 'serve', config];
  const child = spawn('setpriv', ['--pdeathsig', 'KILL', ...command], { stdio: ['ignore', 'ignore', 'pipe'] });
  return await new Promise((resolve, reject) => {
    let lastLine = '';
    createInterface({ input: child.stderr }).on('line', (line) => {
      lastLine = line;
      const listening = /listening on \S+:(\d+)/.exec(line);
      if (listening) resolve({ port: Number(listening[1]), [Symbol.dispose]: () => void child.kill() });
    });
    child.on('close', () => reject(new Error(`the registry did not start: ${lastLine}`)));
  });
}
