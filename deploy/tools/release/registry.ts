import path from 'node:path';
import { query, ReleaseError, run, type Tools } from './tools.ts';

const registryPattern = /^(localhost(:\d+)?|[a-z0-9-]+((\.[a-z0-9-]+)+(:\d+)?|:\d+))(\/[a-z0-9]+([._-]+[a-z0-9]+)*)*$/;

/**
 * How the tools say that a registry has no such manifest. Some registries deny access to a repository that does not
 * exist yet. If the manifest is really denied, the push fails too, so nothing is overwritten. A denied layer says
 * nothing of the kind: AWS's policy for pushing to ECR denies all layers.
 */
const absencePattern =
  /not found|manifest unknown|name unknown|denied|unauthorized|authentication required|\b40[13]\b:? (forbidden|unauthorized)/i;

const dockerHubHosts = ['docker.io', 'index.docker.io', 'registry-1.docker.io'];

/** An OCI registry and a repository prefix, such as registry.example.com/ml. A push overwrites an existing tag. */
export class Registry {
  readonly prefix: string;
  readonly host: string;
  /** As in Docker and containerd, a registry on loopback needs no TLS. */
  readonly isLoopback: boolean;
  /** The prefix of the chart's repository, which is named `hayate`. */
  readonly chartPrefix: string;

  /** @throws ReleaseError unless `prefix` begins with a host. Without a host, Docker would push to Docker Hub. */
  constructor(prefix: string) {
    if (!registryPattern.test(prefix))
      throw new ReleaseError('--registry must be HOST[:PORT][/PATH] in lowercase, such as registry.example.com/ml');
    this.prefix = prefix;
    this.host = prefix.split('/')[0] as string;
    this.isLoopback = /^(localhost|127\.0\.0\.1)(:|$)/.test(this.host);
    // Docker Hub has no repositories below an account's own, and Helm knows it only by the name of its API.
    const isDockerHub = dockerHubHosts.includes(this.host);
    this.chartPrefix = isDockerHub ? prefix.replace(this.host, 'registry-1.docker.io') : `${prefix}/charts`;
  }

  /**
   * Returns the metadata of an image, with its labels, or undefined if the registry lacks the image.
   * @throws ReleaseError if the registry cannot tell
   */
  describeImage({ containerTool }: Tools, image: string): string | undefined {
    const isDocker = path.basename(containerTool) === 'docker';
    if (isDocker) {
      // Docker's pull reports a missing tag like a denied layer, or like a tag for another platform.
      const manifest = query([containerTool, 'buildx', 'imagetools', 'inspect', '--raw', image]);
      if (!manifest.isOk) return this.#absent(image, manifest.stderr);
    }
    // Unlike Docker and Podman, Buildah would be content with a local image of that name.
    const policy = path.basename(containerTool) === 'buildah' ? ['--policy=always'] : [];
    const pull = query([containerTool, 'pull', ...this.#tlsFlags(containerTool), ...policy, image]);
    if (!pull.isOk) {
      // Podman and Buildah read the manifest while they initialize the source.
      const lacksManifest = !isDocker && pull.stderr.includes('initializing source');
      if (lacksManifest) return this.#absent(image, pull.stderr);
      throw this.#unreadable(image, pull.stderr);
    }
    const { isOk, stdout, stderr } = query([containerTool, 'inspect', '--type=image', image]);
    if (!isOk) throw new ReleaseError(`${image} could not be inspected: ${stderr.trim()}`);
    return stdout;
  }

  /** Like {@link describeImage}, for the chart and its annotations. */
  describeChart({ helm }: Tools, version: string): string | undefined {
    const chart = `oci://${this.chartPrefix}/hayate`;
    const { isOk, stdout, stderr } = query([helm, 'show', 'chart', chart, '--version', version, ...this.#helmFlags]);
    if (isOk) return stdout;
    // Only the manifest can have told Helm a digest.
    if (/sha256:[0-9a-f]{64}/.test(stderr)) throw this.#unreadable('the chart', stderr);
    return this.#absent('the chart', stderr);
  }

  async pushImage({ containerTool }: Tools, image: string): Promise<void> {
    const command = [containerTool, 'push', ...this.#tlsFlags(containerTool), image];
    await run(command, this.#refusal(image, image.replace(/:[^:]+$/, ''), `${containerTool} login`));
  }

  async pushChart({ helm }: Tools, archive: string): Promise<void> {
    const command = [helm, 'push', archive, `oci://${this.chartPrefix}`, ...this.#helmFlags];
    await run(command, this.#refusal('the chart', `${this.chartPrefix}/hayate`, 'helm registry login'));
  }

  get #helmFlags(): string[] {
    return this.isLoopback ? ['--plain-http'] : [];
  }

  #tlsFlags(containerTool: string): string[] {
    return this.isLoopback && path.basename(containerTool) !== 'docker' ? ['--tls-verify=false'] : [];
  }

  /** @throws ReleaseError unless `stderr`, of a request for a manifest, says that there is none */
  #absent(what: string, stderr: string): undefined {
    if (absencePattern.test(stderr)) return undefined;
    const advice = `check that ${this.host} is reachable, then run the release again`;
    throw new ReleaseError(`cannot tell whether the registry already has ${what}; ${advice}\n${stderr.trim()}`);
  }

  #unreadable(what: string, stderr: string): ReleaseError {
    const problem = `the registry already has ${what}, but it could not be pulled to compare its sources. Nothing was pushed`;
    const advice =
      'Release with the permission to pull, which in ECR is ecr:GetDownloadUrlForLayer, and on the platform of the first release, or raise the version';
    return new ReleaseError(`${problem}. ${advice}\n${stderr.trim()}`);
  }

  #refusal(what: string, repository: string, login: string): string {
    const host = repository.split('/')[0]!;
    const checks = `check that ${host} is reachable and that you may push (${login} ${host})`;
    return `${what} could not be pushed; ${checks}. In a registry such as ECR, first create the repository ${repository.slice(host.length + 1)}. Then run the release again`;
  }
}
