import path from 'node:path';
import { ReleaseError, run, type Tools } from './tools.ts';

const registryPattern = /^(localhost(:\d+)?|[a-z0-9-]+((\.[a-z0-9-]+)+(:\d+)?|:\d+))(\/[a-z0-9]+([._-]+[a-z0-9]+)*)*$/;

/** An OCI registry and a repository prefix, such as registry.example.com/ml. A push overwrites an existing tag. */
export class Registry {
  readonly prefix: string;
  readonly host: string;
  /** As in Docker and containerd, a registry on loopback needs no TLS. */
  readonly isLoopback: boolean;

  /** @throws ReleaseError unless `prefix` begins with a host. Without a host, Docker would push to Docker Hub. */
  constructor(prefix: string) {
    if (!registryPattern.test(prefix))
      throw new ReleaseError('--registry must be HOST[:PORT][/PATH] in lowercase, such as registry.example.com/ml');
    this.prefix = prefix;
    this.host = prefix.split('/')[0] as string;
    this.isLoopback = /^(localhost|127\.0\.0\.1)(:|$)/.test(this.host);
  }

  async pushImage({ containerTool }: Tools, image: string): Promise<void> {
    const insecure = this.isLoopback && path.basename(containerTool) !== 'docker' ? ['--tls-verify=false'] : [];
    await run([containerTool, 'push', ...insecure, image], this.#refusal(image, `${containerTool} login`));
  }

  async pushChart({ helm }: Tools, archive: string): Promise<void> {
    const command = [
      helm,
      'push',
      archive,
      `oci://${this.prefix}/charts`,
      ...(this.isLoopback ? ['--plain-http'] : []),
    ];
    await run(command, this.#refusal('the chart', 'helm registry login'));
  }

  #refusal(what: string, login: string): string {
    return `${what} could not be pushed; check that ${this.host} is reachable and that you may push (${login} ${this.host}), then run the release again`;
  }
}
