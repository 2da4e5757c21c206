import { execFile } from 'node:child_process';
import { writeFileSync } from 'node:fs';
import path from 'node:path';
import { promisify } from 'node:util';

const execute = promisify(execFile);

/** Builds container images into a local directory, without a daemon. */
export class Buildah {
  /** Makes `npm run release` use the same storage. */
  readonly env: Readonly<Record<string, string>>;

  constructor(directory: string) {
    const config = path.join(directory, 'storage.conf');
    writeFileSync(
      config,
      `[storage]\ndriver = "overlay"\ngraphroot = "${directory}/storage"\nrunroot = "${directory}/run"\n`,
    );
    this.env = { CONTAINER_TOOL: 'buildah', CONTAINERS_STORAGE_CONF: config, BUILDAH_ISOLATION: 'chroot' };
  }

  /** Like `docker build`, but never pulls base images. */
  async build(image: string, dockerfile: string, context: string, ...args: readonly string[]): Promise<void> {
    await this.#run('build', '--layers', '--pull-never', '--tag', image, '--file', dockerfile, ...args, context);
  }

  async has(image: string): Promise<boolean> {
    return (await this.#run('images', '--quiet', '--filter', `reference=${image}`)) !== '';
  }

  async push(image: string): Promise<void> {
    await this.#run('push', '--tls-verify=false', image);
  }

  /** Like `docker save`. */
  async save(image: string, file: string): Promise<void> {
    await this.#run('push', image, `docker-archive:${file}:${image}`);
  }

  async #run(...args: readonly string[]): Promise<string> {
    const { stdout } = await execute('buildah', args, { env: { ...process.env, ...this.env }, maxBuffer: 2 ** 26 });
    return stdout.trim();
  }
}
