import assert from 'node:assert/strict';
import { execFile, spawnSync } from 'node:child_process';
import { cpSync, globSync, readFileSync, statSync, symlinkSync } from 'node:fs';
import path from 'node:path';
import { promisify } from 'node:util';
import { safetensorsHeader } from '../../worker/checkpoint/format.ts';
import { DataServer } from '../../worker/data/testing/data-server.ts';
import { skipTest } from '../../worker/engine/testing/skip.ts';
import { S3Storage } from '../../worker/io/storage/s3.ts';
import { startS3Server } from '../../worker/io/storage/testing/s3-server.ts';
import { fixture } from '../../worker/models/hugging-face/testing/fine-tune.ts';
import { HubServer } from '../../worker/models/hugging-face/testing/hub-server.ts';
import { createJob, freshCluster, isFinished, mnistJob, waitForJob } from '../e2e/local-cluster.ts';
import { CompanyNetwork } from './company-network.ts';

const planted = /PLANTED/;
const cli = path.resolve(import.meta.dirname, '../../deploy/cli/hayate.js');
const corpus = 'the quick brown fox jumps over the lazy dog.\nthe dog sleeps.\n'.repeat(20);
const causalLm = (model: string, data: string) => ({
  program: { builtin: 'causal-lm' },
  parameters: { model, data, sequenceLength: 8, prompts: [], lora: { rank: 2 } },
  globalBatchSize: 4,
  steps: 2,
});

const program = `import { defineTraining, tokenDataset } from 'hayate';
const { WEIGHTS_URL, DATA_URL, HF_TOKEN } = process.env;
console.log('token', HF_TOKEN, 'and weights', WEIGHTS_URL);
export default defineTraining({
  model: (tf) => tf.sequential({ layers: [tf.layers.embedding({ name: 'e', inputDim: 2, outputDim: 2, inputLength: 2 })] }),
  initialWeights: WEIGHTS_URL,
  loss: 'sparseSoftmaxCrossEntropy',
  optimizer: () => ({ kind: 'sgd', learningRate: 0.1 }),
  data: async () => {
    if (DATA_URL === undefined) throw new Error('denied: ' + JSON.stringify(process.env.SERVICE_API_KEY));
    return await tokenDataset(DATA_URL, { dtype: 'uint16', sequenceLength: 2, headers: { 'x-key': HF_TOKEN } });
  },
});`;

function filesWithSecrets(directory: string): string[] {
  const files = globSync('{**/*,**/.*,**/.*/**/*}', { cwd: directory }).map((name) => path.join(directory, name));
  assert.ok(files.some((file) => file.endsWith('.log')));
  const isFile = (file: string) => statSync(file, { throwIfNoEntry: false })?.isFile();
  return files.filter((file) => isFile(file) && planted.test(readFileSync(file, 'latin1')));
}

describe('planted secrets @e2e', function () {
  this.timeout(600_000);
  let server: DataServer;
  beforeEach(async () => {
    server = await DataServer.start();
    server.write('data.txt', corpus);
    server.write('data.bin', Buffer.alloc(64));
    const header = safetensorsHeader([{ name: 'e/embeddings', shape: [2, 2] }], {});
    server.write('model.safetensors', Buffer.concat([header, Buffer.alloc(16)]));
  });
  afterEach(() => server.close());

  it('are in no status, event, log or file of jobs that fail or succeed', async () => {
    const cluster = await freshCluster();
    try {
      const own = { program: { module: server.write('program.ts', program) }, globalBatchSize: 2, steps: 2 };
      const withUserinfo = (name: string) => server.url(name).replace('//', '//robot:PLANTED-password@');
      const access = { HF_TOKEN: 'hf_PLANTED', DATA_URL: `${withUserinfo('data.bin')}?sig=PLANTED` };
      cpSync(fixture('llama3'), server.path('linked'), { recursive: true });
      symlinkSync('/proc/self/environ', server.path('linked/generation_config.json'));
      cpSync(fixture('llama3'), server.path('inflated'), { recursive: true });
      const config = JSON.parse(readFileSync(fixture('llama3/config.json'), 'utf8'));
      server.write('inflated/config.json', JSON.stringify({ ...config, vocab_size: 1e6, hidden_size: 4096 }));
      const jobs: Record<string, [training: object, env: Record<string, string>, outcome: RegExp]> = {
        loaded: [own, { ...access, WEIGHTS_URL: server.url('model.safetensors?X-Amz-Signature=PLANTED') }, /Succeeded/],
        refused: [own, { ...access, WEIGHTS_URL: server.url('absent?X-Amz-Signature=PLANTED') }, /absent.* 404/],
        thrown: [own, { SERVICE_API_KEY: 'PLANTED\nPLANTED' }, /denied: /],
        mirror: [causalLm('test/a', 'a.txt'), { HF_ENDPOINT: withUserinfo('') }, /does not exist on http/],
        token: [causalLm('test/a', 'a.txt'), { HF_TOKEN: 'hf_PLANTED\nPLANTED' }, /token has a line break/],
        inflated: [causalLm(server.path('inflated'), server.path('data.txt')), access, /it declares \d+ parameters/],
        linked: [causalLm(server.path('linked'), server.path('data.txt')), access, /generation_config.json is a link/],
      };
      for (const [name, [training, stringData, outcome]] of Object.entries(jobs)) {
        const secret = { apiVersion: 'v1', kind: 'Secret', metadata: { name, namespace: 'default' }, stringData };
        await cluster.client.create({ group: '', version: 'v1', plural: 'secrets' }, secret as never);
        const template = { spec: { containers: [{ name: 'worker', envFrom: [{ secretRef: { name } }] }] } };
        const spec = { workers: { replicas: 1, template }, training, failurePolicy: { maxRestarts: 0 } };
        await createJob(cluster, mnistJob(name, spec));
        assert.match(JSON.stringify((await waitForJob(cluster, name, isFinished, 300_000)).status), outcome);
      }
      const [, api] = /server: (\S+)/.exec(readFileSync(cluster.kubeconfigPath, 'utf8'))!;
      for (const list of ['api/v1/events', 'api/v1/pods', 'apis/hayate.dev/v1alpha1/trainingjobs']) {
        const text = await (await fetch(`${api}/${list}`)).text();
        assert.match(text, /"items":\[\{/);
        assert.doesNotMatch(text, planted);
      }
      assert.deepEqual(filesWithSecrets(cluster.directory), []);
    } finally {
      await cluster.remove();
    }
  });

  describe('behind a proxy, with a private CA', () => {
    let network: CompanyNetwork;
    let proxy: Awaited<ReturnType<CompanyNetwork['startProxy']>>;
    before(function () {
      if (spawnSync('tinyproxy', ['-v']).status !== 0) skipTest(this, "needs Debian's tinyproxy-bin");
    });
    beforeEach(async () => {
      network = new CompanyNetwork(server.directory);
      proxy = await network.startProxy('PLANTEDproxy');
    });
    afterEach(() => network.close());
    const hostOf = (url: string) => new URL(url).host;
    const node = (args: string[], env: object) => {
      const { PATH, HOME, XDG_CACHE_HOME } = process.env;
      const options = { cwd: server.directory, env: { PATH, HOME, XDG_CACHE_HOME, ...env } };
      return promisify(execFile)(process.execPath, args, options);
    };

    it('a job reaches S3, the Hub and its data through the proxy, and its workers directly @slow', async () => {
      const [s3, hub] = [await startS3Server(), new HubServer(fixture('llama3'))];
      try {
        hub.token = 'hf_PLANTED';
        const endpoints = [s3.env['AWS_ENDPOINT_URL']!, await hub.listen(), server.url('')];
        const [AWS_ENDPOINT_URL, HF_ENDPOINT, data] = await Array.fromAsync(endpoints, (each) => network.secure(each));
        // Local workers do not inherit these.
        const env = [
          { name: 'NODE_USE_ENV_PROXY', value: '1' },
          { name: 'grpc_proxy', value: '$(HTTPS_PROXY)' },
        ];
        const job = mnistJob('net', {
          workers: {
            replicas: 2,
            processesPerWorker: 2,
            template: { spec: { containers: [{ name: 'worker', env }] } },
          },
          communication: { transport: 'GRPC' },
          training: causalLm('test/tiny', `${data}/data.txt`),
          checkpoint: { directory: `${s3.url}/run` },
          failurePolicy: { maxRestarts: 0 },
        });
        const proxies = { HTTPS_PROXY: proxy.url, http_proxy: proxy.url, NODE_USE_ENV_PROXY: '1' };
        const access = { ...s3.env, AWS_ENDPOINT_URL, HF_ENDPOINT, HF_TOKEN: hub.token, HF_HOME: server.path('hub') };
        const args = [cli, 'run', server.write('job.yaml', JSON.stringify(job))];
        const { stdout, stderr } = await node(args, { ...proxies, ...access, AWS_CA_BUNDLE: network.caFile });
        const hosts = [AWS_ENDPOINT_URL!, HF_ENDPOINT!, data!].map(hostOf);
        assert.deepEqual(proxy.targets(), new Set([...hosts, hub.cdnHost]));

        assert.doesNotMatch(stdout + stderr, planted);
        assert.deepEqual(filesWithSecrets(server.path('.hayate')), []);
        const { objects } = await s3.contents();
        assert.ok(objects.some((key) => key.endsWith('adapter_model.safetensors')));
        const storage = new S3Storage({ timeoutMs: () => 60_000 }, s3.config);
        // The SDK sends a large body with another agent, unless it was given one.
        const upload = `const { defaultStorage } = await import('${import.meta.resolve('../../worker/io/storage/open-storage.ts')}');
          await defaultStorage.write('${s3.url}/large', [new Uint8Array(20 << 20)]);`;
        await node(['--input-type=module', '-e', upload], { ...proxies, ...access, AWS_CA_BUNDLE: network.caFile });
        assert.equal((await storage.stat(`${s3.url}/large`))?.bytes, 20 << 20);
        for (const key of objects) {
          const content = Buffer.alloc((await storage.stat(`${s3.url}/${key}`))!.bytes);
          await storage.read(`${s3.url}/${key}`, 0, content);
          assert.ok(
            !planted.test(content.toString('latin1')) && !content.includes(s3.env['AWS_SECRET_ACCESS_KEY']!),
            key,
          );
        }
      } finally {
        hub.close();
        await s3.close();
      }
    });

    it('requests follow NO_PROXY and HTTP_PROXY, and errors name the setting', async () => {
      const [plain, secure] = [server.url(''), `${await network.secure(server.url(''))}/`];
      const from = (file: string) => JSON.stringify(import.meta.resolve(`../../worker/${file}`));
      const script = `const { openFile } = await import(${from('data/files/files.ts')});
        const { applyNetworkSettings } = await import(${from('io/network.ts')});
        const base = process.env.AWS_ENDPOINT_URL;
        for (const file of [base + 'data.bin', 's3://bucket/data.bin'])
          console.log(await openFile(file).size().then(() => 'read', (error) => error.message));
        applyNetworkSettings(process.env, console.log);
        console.log(await fetch(base + 'data.bin').then(() => 'read', () => 'failed'));`;
      const read = async (AWS_ENDPOINT_URL: string, env: object) => {
        const keys = { AWS_ENDPOINT_URL, AWS_ACCESS_KEY_ID: 'a', AWS_SECRET_ACCESS_KEY: 'b' };
        return (await node(['--input-type=module', '-e', script], { ...keys, ...env })).stdout;
      };
      cpSync(server.path('data.bin'), server.path('bucket/data.bin'));
      const [HTTPS_PROXY, SSL_CERT_FILE, all] = [proxy.url, network.caFile, 'read\nread\nread\n'];
      assert.equal(await read(secure, { HTTPS_PROXY, SSL_CERT_FILE, NO_PROXY: 'other,localhost' }), all);
      assert.equal(await read(plain, { HTTPS_PROXY }), all);
      assert.deepEqual(proxy.targets(), new Set());
      assert.equal(await read(plain, { HTTP_PROXY: proxy.url }), all);
      assert.deepEqual(proxy.targets(), new Set([hostOf(plain)]));
      assert.equal(await read(secure, { HTTPS_PROXY, SSL_CERT_FILE }), all);
      assert.match(await read(secure, { HTTPS_PROXY }), /^(.*private CA.*AWS_CA_BUNDLE\n){2}failed/);
      const denied = await read(secure, { HTTPS_PROXY: proxy.url.replace('proxy', 'wrong'), SSL_CERT_FILE });
      assert.match(denied, /^(.*credentials in HTTPS_PROXY.*\n){2}failed/);
      assert.doesNotMatch(denied, planted);
    });
  });
});
