import assert from 'node:assert/strict';
import { once } from 'node:events';
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { createServer, type IncomingMessage, request, type ServerResponse } from 'node:http';
import { createServer as createTlsServer } from 'node:https';
import type { AddressInfo } from 'node:net';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { pipeline } from 'node:stream';
import { CompanyNetwork } from '../../security/company-network.ts';
import { run } from '../kubernetes.ts';
import { startRegistry } from '../registry.ts';

type Refusal = [status: number, code: string, message: string];
type Policy = (method: string, repository: string, kind: string) => Refusal | undefined;

/** AWS's policy for pushing lacks ecr:GetDownloadUrlForLayer, and ECR creates no repositories. */
const ecr =
  (repositories: readonly string[]): Policy =>
  (method, repository, kind) => {
    if (!repositories.includes(repository)) return [404, 'NAME_UNKNOWN', 'The repository does not exist'];
    const isDownload = method === 'GET' && kind === 'blobs';
    return isDownload ? [403, 'DENIED', 'not authorized to perform: ecr:GetDownloadUrlForLayer'] : undefined;
  };

const dockerHub: Policy = (_, repository) =>
  repository.split('/').length > 2 ? [401, 'UNAUTHORIZED', 'authentication required'] : undefined;

const registryModule = new URL('../../../deploy/tools/release/registry.ts', import.meta.url).href;

describe('a release to a registry with rules of its own', () => {
  let directory: string;
  let open: DisposableStack;
  let policy: Policy;
  let host: string;
  let hubVariables: string[];
  const at = (name: string) => path.join(directory, name);

  before(async () => {
    directory = mkdtempSync(path.join(tmpdir(), 'hayate-registries-'));
    open = new DisposableStack();
    const { port } = open.use(await startRegistry({ directory }));
    const forward = (incoming: IncomingMessage, response: ServerResponse) => {
      const { method = '', url = '', headers } = incoming;
      const [, repository, kind = ''] = /^\/v2\/(.+?)\/(blobs|manifests|tags)\//.exec(url) ?? [];
      const [status, code, message] = (repository && policy(method, repository, kind)) || [];
      if (status !== undefined) {
        response.writeHead(status, { 'content-type': 'application/json' });
        return void response.end(JSON.stringify({ errors: [{ code, message }] }));
      }
      const protocol = { 'x-forwarded-proto': 'encrypted' in incoming.socket ? 'https' : 'http' };
      const target = { host: '127.0.0.1', port, method, path: url, headers: { ...headers, ...protocol } };
      const onAnswer = (answer: IncomingMessage) =>
        pipeline(answer, response.writeHead(answer.statusCode!, answer.headers), () => {});
      pipeline(incoming, request(target, onAnswer), () => {});
    };
    // As an HTTPS proxy, the server itself answers for Docker Hub.
    const network = new CompanyNetwork(directory);
    const hub = createTlsServer(network.serverTls, forward);
    const proxy = createServer(forward).on('connect', (_, socket) => {
      socket.write('HTTP/1.1 200 OK\r\n\r\n');
      hub.emit('connection', socket);
    });
    await once(proxy.listen(0, '127.0.0.1'), 'listening');
    open.defer(() => proxy.close().closeAllConnections());
    host = `localhost:${(proxy.address() as AddressInfo).port}`;
    hubVariables = [`HTTPS_PROXY=http://${host}`, 'NO_PROXY=', 'no_proxy=', `SSL_CERT_FILE=${network.caFile}`];

    mkdirSync(at('chart'));
    writeFileSync(at('chart/Chart.yaml'), 'apiVersion: v2\nname: hayate\nversion: 1.0.0\ndescription: marked\n');
    await run('helm', ['package', at('chart'), '--destination', directory]);
    writeFileSync(at('chart/Dockerfile'), 'FROM scratch\nCOPY Chart.yaml /\nLABEL digest=marked\n');
    await run('buildah', ['build', '--tag', 'localhost/tiny', at('chart')]);
  });
  after(() => {
    open.dispose();
    rmSync(directory, { recursive: true });
  });

  /** Calls a method of Registry in another process, because the call would block this one's proxy. */
  function call(prefix: string, method: string, argument: string, variables: string[] = []): Promise<string> {
    const script = `const [module, prefix, method, argument] = process.argv.slice(1);
      const registry = new (await import(module)).Registry(prefix);
      console.log('result:', await registry[method]({ containerTool: 'buildah', helm: 'helm' }, argument));`;
    const node = [process.execPath, '--input-type=module', '--eval', script];
    return run('env', [...variables, ...node, registryModule, prefix, method, argument]);
  }

  async function assertFirstRelease(prefix: string, variables: string[] = []): Promise<string> {
    const image = `${prefix}/hayate-worker:1.0.0`;
    assert.match(await call(prefix, 'describeChart', '1.0.0', variables), /result: undefined/);
    assert.match(await call(prefix, 'describeImage', image, variables), /result: undefined/);
    await run('buildah', ['tag', 'localhost/tiny', image]);
    await call(prefix, 'pushImage', image, variables);
    await call(prefix, 'pushChart', at('hayate-1.0.0.tgz'), variables);
    // A tool downloads only the layers that it lacks.
    await run('buildah', ['rmi', image]);
    return image;
  }

  it('names the repository that ECR lacks', async () => {
    policy = ecr([]);
    const stderr = /first create the repository new\/hayate-worker\./;
    await assert.rejects(assertFirstRelease(`${host}/new`), { stderr });
    const pushing = call(`${host}/new`, 'pushChart', at('hayate-1.0.0.tgz'));
    await assert.rejects(pushing, { stderr: /first create the repository new\/charts\/hayate\./ });
  });

  it('works once in ECR without the permission to pull, and then takes no tag for absent', async () => {
    policy = ecr(['ml/hayate-worker', 'ml/charts/hayate']);
    const image = await assertFirstRelease(`${host}/ml`);
    const stderr = /the registry already has .* Nothing was pushed.*ecr:GetDownloadUrlForLayer/;
    await assert.rejects(call(`${host}/ml`, 'describeImage', image), { stderr });
    await assert.rejects(call(`${host}/ml`, 'describeChart', '1.0.0'), { stderr });
  });

  it('takes a denied manifest for absent', async () => {
    policy = () => [403, 'DENIED', 'requested access to the resource is denied'];
    assert.match(await call(`${host}/ml`, 'describeChart', '1.0.0'), /result: undefined/);
    assert.match(await call(`${host}/ml`, 'describeImage', `${host}/ml/other:1.0.0`), /result: undefined/);
  });

  it('works on Docker Hub, and finds that release again', async () => {
    policy = dockerHub;
    const image = await assertFirstRelease('docker.io/team', hubVariables);
    assert.match(await call('docker.io/team', 'describeChart', '1.0.0', hubVariables), /marked/);
    assert.match(await call('docker.io/team', 'describeImage', image, hubVariables), /marked/);
  });
});
