import assert from 'node:assert/strict';
import { mkdtempSync, readFileSync, rmSync, statSync } from 'node:fs';
import { createServer, type Server } from 'node:http';
import type { AddressInfo } from 'node:net';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { pathToFileURL } from 'node:url';
import type { Browser, Page } from 'playwright-core';
import mnist from '../../../worker/builtin/mnist.ts';
import { type Span, type ValidationResult, withStep } from '../../../worker/checkpoint/history.ts';
import { buildTraining } from '../../../worker/compile/build.ts';
import { initialState } from '../../../worker/compile/testing/initial-state.ts';
import { openEngine } from '../../../worker/engine/open.ts';
import { skipTest } from '../../../worker/engine/testing/skip.ts';
import { type Tensor, tf } from '../../../worker/engine/tf.ts';
import { defaultStorage } from '../../../worker/io/storage/open-storage.ts';
import { aggregateMetrics } from '../../../worker/membership/aggregate.ts';
import { memoryProfile } from '../../../worker/memory/profile.ts';
import { defaultFormats, trainedModel, writeModel } from '../../../worker/models/export/write-model.ts';
import type { Batch, TrainingProgram } from '../../../worker/program/define.ts';
import { withTf } from '../../../worker/program/with-tf.ts';
import type { FromCompute } from '../../../worker/rank/compute/messages.ts';
import { singleRankReducer } from '../../../worker/step/gradient-reducer.ts';
import { runTraining } from '../../../worker/step/run.ts';
import { missing, openBrowser } from './browser.ts';
import { strokesOf } from './strokes.ts';

const side = 28;
const pixels = side * side;
const steps = 150;
/** Number of digits to draw. One may be misclassified. */
const drawn = 5;

/** Trains the built-in program in this process and writes the same files as a worker. */
async function trainInto(folder: string): Promise<void> {
  const parameters = { learningRate: 0.01 };
  const engine = await openEngine('wasm');
  const program = mnist as unknown as TrainingProgram;
  const training = await buildTraining({ program, parameters, batchSize: 64, seed: 1, recycling: true, engine });
  let spans: Span[] = [];
  const validations: ValidationResult[] = [];
  const post = (message: FromCompute) => {
    if (message.kind !== 'step') return;
    const { step, loss = 0, seconds, exposedSeconds } = message;
    spans = withStep(spans, { step, loss, seconds, waitedSeconds: exposedSeconds });
  };
  const { state } = await runTraining({
    training,
    reducer: singleRankReducer(training),
    state: initialState(training),
    rank: 0,
    worldSize: 1,
    steps,
    checkpointEverySteps: steps,
    clock: () => performance.now(),
    post,
    stopAfter: () => undefined,
    reportValidation: async ({ step, measures }) => {
      validations.push({ step, metrics: aggregateMetrics([measures]), isBest: true });
      return { isBest: true };
    },
  });
  const model = trainedModel(training.model, state, {
    job: 'mnist',
    program: 'mnist',
    workers: 1,
    globalBatchSize: 64,
    time: new Date().toISOString(),
    spans,
    validations,
    memory: memoryProfile(training.plan, training.graph),
  });
  await writeModel(folder, model, [...defaultFormats(model), 'page'], defaultStorage);
}

const scripts: Readonly<Record<string, string>> = Object.fromEntries(
  ['core', 'layers', 'backend-cpu'].map((name) => {
    const module = `@tensorflow/tfjs-${name}`;
    const file = `tf-${name}.min.js`;
    return [`/${file}`, path.resolve(import.meta.dirname, '../../../node_modules', module, 'dist', file)];
  }),
);

/** Serves a directory, plus a page with TensorFlow.js that can load the model from it. */
async function serve(folder: string): Promise<Server> {
  const html = Object.keys(scripts).map((file) => `<script src="${file}"></script>`);
  const server = createServer(({ url = '/' }, response) => {
    response.end(
      url === '/'
        ? `<!doctype html><link rel="icon" href="data:,">${html.join('')}`
        : readFileSync(scripts[url] ?? path.join(folder, url)),
    );
  });
  await new Promise<void>((resolve) => {
    server.listen(0, '127.0.0.1', resolve);
  });
  return server;
}

describe('The report page of a finished run @e2e', () => {
  let browser: Browser;
  let folder: string;
  let page: Page;
  let validationBatch: Batch & { x: Float32Array };
  const problems: string[] = [];

  before(async function () {
    const found = await openBrowser();
    if (found === undefined) skipTest(this, missing);
    browser = found;
    folder = mkdtempSync(path.join(tmpdir(), 'hayate-page-'));
    await trainInto(folder);
    const batches = mnist.validation?.data(withTf({ parameters: { learningRate: 0 }, seed: 0 })) ?? [];
    validationBatch = [...(batches as Iterable<typeof validationBatch>)][0] as typeof validationBatch;
    page = await browser.newPage({ viewport: { width: 375, height: 667 } });
    page.on('console', (message) => problems.push(message.text()));
    page.on('pageerror', (error) => problems.push(error.message));
    page.on('request', (request) => {
      if (!request.url().startsWith('file:')) problems.push(request.url());
    });
    await page.goto(pathToFileURL(path.join(folder, 'index.html')).href);
  });
  after(async () => {
    await browser?.close();
    if (folder !== undefined) rmSync(folder, { recursive: true });
  });

  const digit = (at: number) => validationBatch.x.subarray(at * pixels, (at + 1) * pixels);

  it('opens from a file, fits on a phone and makes no network requests', async () => {
    assert.equal(await page.title(), 'mnist – Hayate');
    assert.match((await page.locator('h1').textContent()) ?? '', /^9\d\.\d % accuracy on validation digits/);
    assert.equal(await page.evaluate('document.documentElement.scrollWidth'), 375);
    assert.ok(statSync(path.join(folder, 'index.html')).size < 1 << 20);
    assert.deepEqual(problems, []);
  });

  it('recognizes digits drawn on it', async () => {
    const paper = page.locator('#paper');
    const answers: string[] = [];
    for (let at = 0; at < drawn; at++) {
      await paper.scrollIntoViewIfNeeded();
      const box = await paper.boundingBox();
      assert.ok(box !== null);
      const position = ([x, y]: readonly [number, number]) =>
        [box.x + ((x + 0.5) * box.width) / side, box.y + ((y + 0.5) * box.height) / side] as const;
      for (const stroke of strokesOf(digit(at))) {
        for (const [nth, point] of stroke.entries()) {
          await page.mouse.move(...position(point));
          if (nth === 0) await page.mouse.down();
        }
        await page.mouse.up();
      }
      answers.push((await page.locator('#answer').textContent()) ?? '');
      await page.locator('#clear').click();
      assert.equal(await page.locator('#answer').textContent(), '?');
    }
    const right = answers.filter((answer, at) => answer === String((validationBatch.y as Int32Array)[at])).length;
    assert.ok(
      right >= drawn - 1,
      `${answers.join(' ')} for ${(validationBatch.y as Int32Array).slice(0, drawn).join(' ')}`,
    );
  });

  it('shows the value under the pointer', async () => {
    const chart = page.locator('.chart').first();
    const reading = chart.locator('.reading');
    const summary = await reading.textContent();
    await chart.locator('.plot').hover({ position: { x: 1, y: 20 } });
    assert.match((await reading.textContent()) ?? '', /^step 1: 2\.\d+$/);
    const width = (await chart.locator('.plot').boundingBox())?.width ?? 0;
    await chart.locator('.plot').hover({ position: { x: width - 1, y: 20 } });
    assert.match((await reading.textContent()) ?? '', /^step 1\d\d: 0\.\d+; validation after step 1\d0: 0\.\d+$/);
    await page.mouse.move(0, 0);
    assert.equal(await reading.textContent(), summary);
  });

  it('comes with a model that predicts the same in Node, in a browser and in the page itself', async () => {
    const inputs = [...validationBatch.x.subarray(0, 5 * pixels)];
    const json = JSON.parse(readFileSync(path.join(folder, 'model.json'), 'utf8'));
    const [{ paths, weights }] = json.weightsManifest;
    const data = Uint8Array.from(readFileSync(path.join(folder, paths[0]))).buffer;
    await tf.setBackend('cpu');
    const model = await tf.loadLayersModel(
      tf.io.fromMemory({ modelTopology: json.modelTopology, weightSpecs: weights, weightData: data }),
    );
    const predicted = tf.softmax(model.predict(tf.tensor(inputs, [5, side, side, 1])) as Tensor);
    const inNode = [...predicted.dataSync()];
    const server = await serve(folder);
    const other = await browser.newPage();
    await other.goto(`http://127.0.0.1:${(server.address() as AddressInfo).port}/`);
    const inBrowser = await other.evaluate<number[]>(`(async () => {
      const model = await tf.loadLayersModel('/model.json');
      return [...tf.softmax(model.predict(tf.tensor(${JSON.stringify(inputs)}, [5, 28, 28, 1]))).dataSync()];
    })()`);
    server.close();
    await other.close();
    const inPage: number[] = [];
    for (let at = 0; at < 5; at++) {
      inPage.push(...(await page.evaluate<number[]>(`predict(new Float32Array(${JSON.stringify([...digit(at)])}))`)));
    }
    assert.equal(inNode.length, 50);
    for (const [at, value] of inNode.entries()) {
      assert.ok(
        Math.abs(value - (inBrowser[at] as number)) < 1e-4,
        `tf.loadLayersModel: ${inBrowser[at]} for ${value}`,
      );
      assert.ok(Math.abs(value - (inPage[at] as number)) < 1e-4, `the page: ${inPage[at]} for ${value}`);
    }
  });
});
