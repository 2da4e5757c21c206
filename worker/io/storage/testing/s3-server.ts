import { execFile, spawn } from 'node:child_process';
import { randomUUID } from 'node:crypto';
import { once } from 'node:events';
import { existsSync, globSync, mkdirSync, mkdtempSync, renameSync, rmSync } from 'node:fs';
import { type AddressInfo, createServer } from 'node:net';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';
import { S3, type S3ClientConfig } from '@aws-sdk/client-s3';
import { cacheRoot } from '../../../install/cache.ts';
import { OutageProxy } from './outage-proxy.ts';

const version = '4.18';
const Bucket = 'models';

/** A SeaweedFS server with one empty bucket. */
export interface S3Server {
  /** `s3://models` */
  url: string;
  /** The AWS_* variables for child processes. */
  env: Record<string, string>;
  /** The same settings for an S3Storage in this process. */
  config: S3ClientConfig;
  /** Injects outages for the clients that use `env` or `config`. */
  proxy: OutageProxy;
  /** The keys of all objects, and of unfinished multipart uploads. Unaffected by outages. */
  contents(): Promise<{ objects: string[]; uploads: string[] }>;
  close(): Promise<void>;
}

/**
 * Starts SeaweedFS on free loopback ports, after installing it into the user's cache if needed.
 * @param host address of the proxy, for clients in a network namespace of the test
 */
export async function startS3Server(host = '127.0.0.1'): Promise<S3Server> {
  const weed = await installSeaweedFs();
  const directory = mkdtempSync(path.join(tmpdir(), 'hayate-s3-'));
  const portFlags = ['s3', 'master', 'volume', 'filer'].flatMap((name) => [`-${name}.port`, `-${name}.port.grpc`]);
  const ports = await freePorts(portFlags.length);
  const credentials = { accessKeyId: 'test', secretAccessKey: randomUUID() };
  const keys = { AWS_ACCESS_KEY_ID: credentials.accessKeyId, AWS_SECRET_ACCESS_KEY: credentials.secretAccessKey };
  const flags = [
    ...portFlags.map((flag, at) => `${flag}=${ports[at]}`),
    ...'-s3 -dir=. -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.peers=none -s3.port.iceberg=0'.split(' '),
    ...'-volume.max=100 -filer.localSocket=filer.sock -s3.localSocket=s3.sock'.split(' '),
  ];
  const child = spawn(weed, ['-logtostderr', 'server', ...flags], {
    cwd: directory,
    // Creating more than one volume at a time blocks writes for 15 s after the start.
    env: { ...keys, WEED_MASTER_VOLUME_GROWTH_COPY_1: '1' },
    stdio: ['ignore', 'ignore', 'pipe'],
  });
  let log = '';
  child.stderr.on('data', (text: Buffer) => {
    log = (log + text.toString()).slice(-4000);
  });
  const exited = once(child, 'exit');
  const kill = () => child.kill('SIGKILL');
  process.once('exit', kill);
  const proxy = new OutageProxy(ports[0] as number);
  const config = { endpoint: await proxy.listen(host), region: 'us-east-1', credentials };
  const s3 = new S3({ ...config, endpoint: `http://127.0.0.1:${ports[0]}`, maxAttempts: 1 });
  const close = async () => {
    process.off('exit', kill);
    proxy.close();
    s3.destroy();
    kill();
    await exited;
    rmSync(directory, { recursive: true });
    // SeaweedFS has no flag for the location of these sockets.
    for (const socket of globSync(ports.map((port) => `/tmp/seaweedfs-*-grpc-${port}.sock`))) rmSync(socket);
  };
  for (const endMs = performance.now() + 120_000; !(await isWritable(s3)); await sleep(100)) {
    if (child.exitCode === null && performance.now() < endMs) continue;
    await close();
    throw new Error(`SeaweedFS did not start:\n${log}`);
  }
  const keysOf = (entries: { Key?: string | undefined }[] = []) => entries.map(({ Key = '' }) => Key).sort();
  return {
    url: `s3://${Bucket}`,
    env: { ...keys, AWS_ENDPOINT_URL: config.endpoint, AWS_REGION: config.region },
    config,
    proxy,
    contents: async () => ({
      objects: keysOf((await s3.listObjectsV2({ Bucket })).Contents),
      uploads: keysOf((await s3.listMultipartUploads({ Bucket })).Uploads),
    }),
    close,
  };
}

async function isWritable(s3: S3): Promise<boolean> {
  try {
    await s3.headBucket({ Bucket }).catch(() => s3.createBucket({ Bucket }));
    await s3.putObject({ Bucket, Key: 'probe', Body: 'probe' });
    await s3.deleteObject({ Bucket, Key: 'probe' });
    return true;
  } catch {
    return false;
  }
}

async function freePorts(count: number): Promise<number[]> {
  const servers = Array.from({ length: count }, () => createServer().listen(0, '127.0.0.1'));
  await Promise.all(servers.map((server) => once(server, 'listening')));
  const ports = servers.map((server) => (server.address() as AddressInfo).port);
  await Promise.all(servers.map((server) => once(server.close(), 'close')));
  return ports;
}

/** Returns the path of `weed`. */
export async function installSeaweedFs(): Promise<string> {
  const cache = path.dirname(cacheRoot(process.env));
  const weed = path.join(cache, `weed-${version}`);
  if (existsSync(weed)) return weed;
  const prefix = `${weed}.${process.pid}`;
  mkdirSync(cache, { recursive: true });
  try {
    await promisify(execFile)('micromamba', [
      'create',
      '-qy',
      '-p',
      prefix,
      '-c',
      'conda-forge',
      `seaweedfs=${version}`,
    ]);
    // The program is statically linked.
    renameSync(path.join(prefix, 'bin', 'weed'), weed);
    return weed;
  } catch (cause) {
    throw new Error(`cannot install SeaweedFS ${version}; install micromamba, or copy weed to ${weed}`, { cause });
  } finally {
    rmSync(prefix, { recursive: true, force: true });
  }
}
