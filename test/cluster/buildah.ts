import { execFile } from 'node:child_process';
import { rmSync } from 'node:fs';
import path from 'node:path';
import { promisify } from 'node:util';

const execute = promisify(execFile);

/** Builds container images into a local directory, without a daemon or a registry. */
export class Buildah {
  readonly #storage: readonly string[];

  constructor(directory: string) {
    this.#storage = ['--root', path.join(directory, 'storage'), '--runroot', path.join(directory, 'run')];
  }

  /** Like `docker build`, but never pulls base images. */
  async build(image: string, dockerfile: string, context: string, ...args: readonly string[]): Promise<void> {
    const options = ['--layers', '--pull-never', '--network=host', '--tag', image, '--file', dockerfile];
    await this.#run('build', ...options, ...args, context);
  }

  async has(image: string): Promise<boolean> {
    return (await this.#run('images', '--quiet', '--filter', `reference=${image}`)) !== '';
  }

  /** Writes an OCI archive, which `ctr images import` and `docker load` read. */
  async save(image: string, file: string): Promise<void> {
    rmSync(file, { force: true });
    await this.#run('push', image, `oci-archive:${file}:${image}`);
  }

  async #run(...args: readonly string[]): Promise<string> {
    const env = { ...process.env, BUILDAH_ISOLATION: 'chroot' };
    const { stdout } = await execute('buildah', [...this.#storage, ...args], { env, maxBuffer: 64 * 2 ** 20 });
    return stdout.trim();
  }
}
