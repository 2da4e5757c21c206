import { readFileSync } from 'node:fs';
import type { History } from '../../checkpoint/history.ts';
import { formatMetrics, formatPercent, formatSeconds } from '../../format.ts';
import { recordedSeconds } from '../../timeline/replay.ts';
import type { TrainedModel } from '../layers-format.ts';
import { chartHtml, dataScript, escaped } from './chart.ts';
import { type DigitLayer, digitNetwork } from './digit-network.ts';
import { chartsOf, sumOver, whole } from './run-charts.ts';
import { stepFigure } from './step-figure.ts';

/** A browser opens a folder's index. */
export const pageName = 'index.html';

/** The page of a training: one file of HTML that loads nothing, so that it can be opened anywhere. */
export function runPage(model: TrainedModel, history: History): string {
  const network = history.program === 'mnist' ? digitNetwork(model) : undefined;
  const read = (url: URL) => readFileSync(url, 'utf8');
  const scripts = [
    read(new URL('./read-charts.js', import.meta.url)),
    ...(network === undefined ? [] : [read(new URL('./recognize-digits.js', import.meta.url))]),
  ];
  return `<!doctype html>
<html lang="en">
<head>
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta name="color-scheme" content="light dark">
<meta http-equiv="Content-Security-Policy" content="default-src 'none'; style-src 'unsafe-inline'; script-src 'unsafe-inline'">
<title>${escaped(history.job)} – Hayate</title>
<style>
${read(new URL('./page.css', import.meta.url))}</style>
</head>
<body>
<main>
<header>
<p class="job">${escaped(history.job)}</p>
<h1>${escaped(headline(history, network !== undefined))}</h1>
<p>${escaped(summary(history, model))}</p>
${validated(history)}</header>
${network === undefined ? '' : recognizer(network)}
<section class="charts">
${chartsOf(history).map(chartHtml).join('\n')}
</section>
${drawn(history)}
<footer>
<p>The trained model is in the same folder as this page: <code>model.json</code> for <code>tf.loadLayersModel</code>, and <code>model.safetensors</code>.</p>
${history.workers === 1 ? '' : '<p>Loss and waiting are those of rank 0, which wrote this page.</p>\n'}<p>Hayate, <time datetime="${escaped(history.time)}">${escaped(dateText(history.time))}</time></p>
</footer>
</main>
${scripts.map((script) => `<script>\n${script}</script>`).join('\n')}
</body>
</html>
`;
}

function headline({ validations, spans }: History, isOfDigits: boolean): string {
  const accuracy = validations.at(-1)?.metrics['accuracy'];
  const held = isOfDigits ? 'digits it had never seen' : 'data it was not trained on';
  if (accuracy !== undefined) return `${formatPercent(accuracy)} right on ${held}`;
  const steps = spans.at(-1)?.step;
  if (steps === undefined) return 'A trained network';
  return steps === 1 ? 'Trained for one step' : `Trained for ${whole(steps)} steps`;
}

function summary({ spans, workers, globalBatchSize }: History, { layers, tensors }: TrainedModel) {
  const parameters = layers.weights.reduce((sum, { name }) => sum + (tensors.get(name)?.data.length ?? 0), 0);
  const network = `The network has ${whole(parameters)} parameters.`;
  const steps = sumOver(spans, () => 1);
  if (steps === 0) return network;
  const work = `${whole(steps)} ${steps === 1 ? 'step' : 'steps'} of ${whole(globalBatchSize)} samples`;
  const time = formatSeconds(sumOver(spans, ({ seconds }) => seconds));
  return `${work} in ${time}, on ${workers === 1 ? 'one worker' : `${whole(workers)} workers`}. ${network}`;
}

/** Which model was the best, and why the training ended where it did. */
function validated({ validations, stoppedEarly }: History): string {
  const best = validations.findLast(({ isBest }) => isBest);
  const isLast = best?.step === validations.at(-1)?.step;
  const stopped = stoppedEarly === undefined ? '' : `The training stopped early: ${stoppedEarly}. `;
  const better =
    best === undefined || isLast
      ? ''
      : `The best model was that after step ${whole(best.step)}: ${formatMetrics(best.metrics)}.`;
  return stopped + better === '' ? '' : `<p>${escaped(stopped + better)}</p>\n`;
}

/** The newest recorded step. */
function drawn({ timeline }: History): string {
  const step = timeline?.steps.at(-1);
  if (timeline === undefined || step === undefined) return '';
  return `<figure class="timeline">
<figcaption><h2>Step ${whole(step.step)}</h2><output>${formatSeconds(recordedSeconds(step))}, from the backward pass to the end of the next forward pass</output></figcaption>
${stepFigure(timeline, step)}
</figure>
`;
}

function dateText(time: string): string {
  const shown = { dateStyle: 'long', timeStyle: 'short', timeZone: 'UTC' } as const;
  return `${new Date(time).toLocaleString('en-GB', shown)} UTC`;
}

function recognizer(network: readonly DigitLayer[]): string {
  const digits = Array.from({ length: 10 }, (_, digit) => `<li><i></i>${digit}</li>`);
  return `<section id="recognizer" class="empty">
<div class="field"><canvas id="paper" width="560" height="560" role="img" aria-label="A field to draw a digit in"></canvas><p>Draw a digit here</p></div>
<div class="answer">
<p>This network says which digit you have drawn.</p>
<output id="answer" aria-live="polite">?</output>
<ol id="digits" start="0" aria-label="How sure it is of each digit">${digits.join('')}</ol>
<div class="under"><canvas id="seen" width="28" height="28" role="img" aria-label="The drawing as the network sees it"></canvas><span>what it sees</span><button id="clear" type="button">Clear</button></div>
</div>
${dataScript(network, 'network')}
</section>`;
}
