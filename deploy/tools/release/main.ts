/** Entry point of `npm run release`. Builds everything before it pushes anything, and pushes the chart last. */
import { createHash } from 'node:crypto';
import { cpSync, mkdirSync, mkdtempSync, readdirSync, readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { Command, Option } from '@commander-js/extra-typings';
import { version } from '@hayate/crds/version.ts';
import { parseDocument, stringify } from 'yaml';
import { InstallError } from '../../../worker/install/install-error.ts';
import { imageDirectory, prebuildAddon } from '../addon/prebuild.ts';
import { Registry } from './registry.ts';
import { findTools, ReleaseError, run, type Tools } from './tools.ts';

const namespace = 'hayate-system';

/** Packages the chart with `registry` as its default image registry. Returns the path of the archive. */
async function packageChart({ helm }: Tools, registry: string, directory: string): Promise<string> {
  const staged = path.join(directory, 'chart');
  cpSync(path.join(root, 'charts/hayate'), staged, { recursive: true });
  cpSync(path.join(root, 'LICENSE'), path.join(staged, 'LICENSE'));
  const values = parseDocument(readFileSync(path.join(staged, 'values.yaml'), 'utf8'));
  values.setIn(['images', 'registry'], registry);
  const { GITHUB_SERVER_URL: server, GITHUB_REPOSITORY: repository } = process.env;
  if (server && repository)
    values.setIn(['monitoring', 'runbookUrl'], `${server}/${repository}/blob/v${version}/docs/guides/runbook.md`);
  writeFileSync(path.join(staged, 'values.yaml'), values.toString({ lineWidth: 0 }));
  await run([helm, 'package', staged, '--destination', staged], 'the chart could not be packaged', true);
  // Rename the archive, because Helm gives it the same name as the npm tarball.
  const archive = path.join(directory, `hayate-chart-${version}.tgz`);
  renameSync(path.join(staged, `hayate-${version}.tgz`), archive);
  return archive;
}

/** Renders the chart with its default values, as a manifest for `kubectl apply`. */
async function installManifest({ helm }: Tools, archive: string): Promise<string> {
  const options = ['--namespace', namespace, '--no-hooks', '--kube-version', '1.33.0'];
  const objects = await run([helm, 'template', 'hayate', archive, ...options], 'the chart could not be rendered', true);
  return stringify({ apiVersion: 'v1', kind: 'Namespace', metadata: { name: namespace } }) + objects;
}

const root = path.resolve(import.meta.dirname, '../../..');
const targets = ['operator', 'worker', 'worker-gpu'] as const;

const codeChangeAdvice = `
The images are tagged with Hayate's version, so helm upgrade does not roll out
a second release of the same version. After a code change, commit the change
and run "npm version --no-ignore-scripts patch" before you release. See
"Roll out a code change" in docs/guides/install.md.`;

const options = new Command('npm run release --')
  .description('Builds and pushes the images and the chart, and writes the npm tarball, install.yaml and checksums.')
  .requiredOption('--registry <prefix>', 'for example registry.example.com/ml')
  .addOption(new Option('--images <names...>', 'the images to release').choices(targets).default([...targets]))
  .option('--output <dir>', 'directory for the files', 'dist')
  .addHelpText('after', codeChangeAdvice)
  .parse()
  .opts();

const progress = (message: string) => console.log(`==> ${message}`);

async function release(staging: string): Promise<void> {
  const registry = new Registry(options.registry);
  const tools = findTools(process.env);
  mkdirSync(options.output, { recursive: true });

  progress('building the XLA addon');
  await prebuildAddon(imageDirectory, process.env, console.log);

  progress('packaging the chart and the CLI');
  const chart = await packageChart(tools, registry.prefix, staging);
  writeFileSync(path.join(staging, 'install.yaml'), await installManifest(tools, chart));
  cpSync(path.join(root, 'crds/trainingjob.schema.json'), path.join(staging, 'trainingjob.schema.json'));
  const pack = [process.execPath, '--no-warnings', path.join(root, 'deploy/tools/npm/main.ts'), staging];
  await run(pack, 'the npm package could not be built; run npm ci', true);

  const images = [];
  for (const target of options.images) images.push(await buildImage(tools, registry, target));
  for (const image of images) {
    progress(`pushing ${image}`);
    await registry.pushImage(tools, image);
  }
  progress('pushing the chart');
  await registry.pushChart(tools, chart);

  copyWithChecksums(staging, options.output);
  const source = `oci://${registry.prefix}/charts/hayate --version ${version}${registry.isLoopback ? ' --plain-http' : ''}`;
  console.log(`\nReleased Hayate ${version}. Its files are in ${options.output}. To install it:`);
  console.log(`  helm install hayate ${source} --namespace hayate-system --create-namespace --wait`);
}

async function buildImage({ containerTool }: Tools, { prefix }: Registry, target: string): Promise<string> {
  const image = `${prefix}/hayate-${target}:${version}`;
  progress(`building ${image}`);
  const flags = {
    file: path.join(root, 'deploy/images/Dockerfile'),
    target,
    tag: image,
    label: `org.opencontainers.image.version=${version}`,
  };
  const args = Object.entries(flags).map(([name, value]) => `--${name}=${value}`);
  // Unlike Docker and Podman, Buildah caches no layers by default.
  if (path.basename(containerTool) === 'buildah') args.push('--layers');
  await run([containerTool, 'build', ...args, root], `${image} could not be built; see above. Nothing was pushed`);
  return image;
}

function copyWithChecksums(from: string, to: string): void {
  const files = readdirSync(from, { withFileTypes: true }).filter((entry) => entry.isFile());
  const lines = files.map(({ name }) => {
    const content = readFileSync(path.join(from, name));
    writeFileSync(path.join(to, name), content);
    return `${createHash('sha256').update(content).digest('hex')}  ${name}\n`;
  });
  writeFileSync(path.join(to, 'SHA256SUMS'), lines.join(''));
}

const staging = mkdtempSync(path.join(tmpdir(), 'hayate-release-'));
try {
  await release(staging);
} catch (error) {
  const isExpected = error instanceof ReleaseError || error instanceof InstallError;
  if (!isExpected && (error as NodeJS.ErrnoException).syscall === undefined) throw error;
  console.error(`release failed: ${(error as Error).message}`);
  process.exitCode = 1;
} finally {
  rmSync(staging, { recursive: true });
}
