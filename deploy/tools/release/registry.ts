import path from 'node:path';
import { query, ReleaseError, run, type Tools } from './tools.ts';

const registryPattern = /^(localhost(:\d+)?|[a-z0-9-]+((\.[a-z0-9-]+)+(:\d+)?|:\d+))(\/[a-z0-9]+([._-]+[a-z0-9]+)*)*$/;

/**
 * How the tools say that a registry has no such tag. Some registries deny access to a repository that does not exist
 * yet. If access is really denied, the push fails too, so nothing is overwritten.
 */
const absencePattern =
  /not found|manifest unknown|name unknown|denied|unauthorized|authentication required|\b40[13]\b:? (forbidden|unauthorized)/i;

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

  /**
   * Returns the metadata of an image, with its labels, or undefined if the registry lacks the image.
   * @throws ReleaseError if the registry cannot tell
   */
  describeImage({ containerTool }: Tools, image: string): string | undefined {
    // Unlike Docker and Podman, Buildah would be content with a local image of that name.
    const policy = path.basename(containerTool) === 'buildah' ? ['--policy=always'] : [];
    const pull = [containerTool, 'pull', ...this.#tlsFlags(containerTool), ...policy, image];
    if (this.#lookUp(pull, image) === undefined) return undefined;
    const { isOk, stdout, stderr } = query([containerTool, 'inspect', '--type=image', image]);
    if (!isOk) throw new ReleaseError(`${image} could not be inspected: ${stderr.trim()}`);
    return stdout;
  }

  /** Like {@link describeImage}, for the chart and its annotations. */
  describeChart({ helm }: Tools, version: string): string | undefined {
    const chart = `oci://${this.prefix}/charts/hayate`;
    return this.#lookUp([helm, 'show', 'chart', chart, '--version', version, ...this.#helmFlags], 'the chart');
  }

  async pushImage({ containerTool }: Tools, image: string): Promise<void> {
    const command = [containerTool, 'push', ...this.#tlsFlags(containerTool), image];
    await run(command, this.#refusal(image, `${containerTool} login`));
  }

  async pushChart({ helm }: Tools, archive: string): Promise<void> {
    const command = [helm, 'push', archive, `oci://${this.prefix}/charts`, ...this.#helmFlags];
    await run(command, this.#refusal('the chart', 'helm registry login'));
  }

  get #helmFlags(): string[] {
    return this.isLoopback ? ['--plain-http'] : [];
  }

  #tlsFlags(containerTool: string): string[] {
    return this.isLoopback && path.basename(containerTool) !== 'docker' ? ['--tls-verify=false'] : [];
  }

  #lookUp(command: readonly string[], what: string): string | undefined {
    const { isOk, stdout, stderr } = query(command);
    if (isOk) return stdout;
    if (absencePattern.test(stderr)) return undefined;
    const advice = `check that ${this.host} is reachable, then run the release again`;
    throw new ReleaseError(`cannot tell whether the registry already has ${what}; ${advice}\n${stderr.trim()}`);
  }

  #refusal(what: string, login: string): string {
    return `${what} could not be pushed; check that ${this.host} is reachable and that you may push (${login} ${this.host}), then run the release again`;
  }
}
