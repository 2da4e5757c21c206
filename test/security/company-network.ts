import { execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import { readFileSync, writeFileSync } from 'node:fs';
import { type AddressInfo, connect } from 'node:net';
import path from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { createServer } from 'node:tls';
import { freePort } from '../chart/dashboards/prometheus.ts';

/** tinyproxy, and HTTPS endpoints whose certificate comes from a private CA. All are on loopback. */
export class CompanyNetwork {
  readonly caFile: string;
  readonly #directory: string;
  readonly #open = new DisposableStack();

  constructor(directory: string) {
    this.#directory = directory;
    this.caFile = path.join(directory, 'ca.crt');
    const create = (name: string, ...options: string[]) => {
      const common = `req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=${name}`.split(' ');
      const files = ['-keyout', `${name}.key`, '-out', `${name}.crt`];
      execFileSync('openssl', [...common, ...files, ...options], { cwd: directory, stdio: 'pipe' });
    };
    create('ca');
    create(
      'server',
      '-CA',
      'ca.crt',
      '-CAkey',
      'ca.key',
      '-addext',
      'subjectAltName=DNS:localhost,DNS:api.test,DNS:registry-1.docker.io,IP:127.0.0.1',
    );
  }

  /** The key and certificate of a server on loopback. They are also valid for `api.test`, which does not resolve. */
  get serverTls(): { key: Buffer; cert: Buffer } {
    const read = (kind: string) => readFileSync(path.join(this.#directory, `server.${kind}`));
    return { key: read('key'), cert: read('crt') };
  }

  /** Terminates TLS in front of an HTTP server. Returns the new endpoint. */
  async secure(endpoint: string): Promise<string> {
    const server = createServer(this.serverTls, (client) => {
      const backend = connect(Number(new URL(endpoint).port), '127.0.0.1');
      client.on('error', () => backend.destroy()).pipe(backend);
      backend.on('error', () => client.destroy()).pipe(client);
    });
    await once(server.listen(0, '127.0.0.1'), 'listening');
    this.#open.defer(() => void server.close());
    return `https://localhost:${(server.address() as AddressInfo).port}`;
  }

  /** Starts a proxy that needs `password`. `targets` returns the host and port of every request so far. */
  async startProxy(password: string): Promise<{ url: string; targets: () => Set<string> }> {
    const port = await freePort();
    const [config, log] = ['conf', 'log'].map((kind) => path.join(this.#directory, `${port}.${kind}`)) as [
      string,
      string,
    ];
    const settings = [`Port ${port}`, 'Listen 127.0.0.1', `BasicAuth robot ${password}`, `LogFile "${log}"`];
    writeFileSync(config, `${[...settings, 'LogLevel Connect', 'MaxClients 200', 'Timeout 600'].join('\n')}\n`);
    const child = spawn('tinyproxy', ['-d', '-c', config], { stdio: 'ignore' });
    await once(child, 'spawn');
    this.#open.defer(() => void child.kill('SIGKILL'));
    while (!(await accepts(port))) {
      if (child.exitCode !== null) throw new Error(`tinyproxy exited with ${child.exitCode}`);
      await sleep(20);
    }
    const requests = () => readFileSync(log, 'utf8').matchAll(/Request .*?: [A-Z]+ (?:http:\/\/)?([^/ ]+)/g);
    return {
      url: `http://robot:${password}@127.0.0.1:${port}`,
      targets: () => new Set(requests().map((match) => match[1]!)),
    };
  }

  close(): void {
    this.#open.dispose();
  }
}

async function accepts(port: number): Promise<boolean> {
  const socket = connect(port, '127.0.0.1');
  return await once(socket, 'connect')
    .then(
      () => true,
      () => false,
    )
    .finally(() => socket.destroy());
}
