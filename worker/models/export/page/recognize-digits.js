// Runs in the HTML report. Lets the reader draw a digit on a canvas, and classifies it with the trained network.

const side = 28;
/** The weights of worker/builtin/mnist.ts, in the order of its layers. */
const [kernel1, bias1, kernel2, bias2, kernel3, bias3] = JSON.parse(document.getElementById('weights').textContent).map(
  ({ shape, base64 }) => {
    const bytes = Uint8Array.from(atob(base64), (byte) => byte.charCodeAt(0));
    return { shape, data: new Float32Array(bytes.buffer) };
  },
);

/** Class probabilities for the digits 0 to 9. `pixels` is 28 × 28 grayscale, from 0 (background) to 1 (ink). */
function predict(pixels) {
  const features1 = convolutionBlock({ size: side, data: pixels }, kernel1, bias1);
  const features2 = convolutionBlock(features1, kernel2, bias2);
  const logits = Array.from(bias3.data, (bias, digit) =>
    features2.data.reduce((sum, value, input) => sum + value * kernel3.data[10 * input + digit], bias),
  );
  const largest = Math.max(...logits);
  const powers = logits.map((value) => Math.exp(value - largest));
  const sum = powers.reduce((total, power) => total + power, 0);
  return powers.map((power) => power / sum);
}

/**
 * A convolution with `same` padding, a ReLU and 2 × 2 max pooling. Images are square and channels-last, as in
 * TensorFlow.js.
 */
function convolutionBlock(image, kernel, bias) {
  const filters = bias.data.length;
  const size = image.size / 2;
  // Taking the maximum with these initial zeros is the ReLU.
  const data = new Float32Array(size * size * filters);
  for (let y = 0; y < image.size; y++) {
    for (let x = 0; x < image.size; x++) {
      const to = (Math.floor(y / 2) * size + Math.floor(x / 2)) * filters;
      const sums = convolveAt(image, y, x, kernel, bias);
      for (const [filter, sum] of sums.entries()) data[to + filter] = Math.max(data[to + filter], sum);
    }
  }
  return { size, data };
}

/** The output of each filter at one pixel. */
function convolveAt({ size, data }, y, x, kernel, bias) {
  const [rows, columns, channels, filters] = kernel.shape;
  const sums = Float32Array.from(bias.data);
  for (let row = 0; row < rows; row++) {
    for (let column = 0; column < columns; column++) {
      const top = y + row - (rows - 1) / 2;
      const left = x + column - (columns - 1) / 2;
      if (top < 0 || top >= size || left < 0 || left >= size) continue;
      for (let channel = 0; channel < channels; channel++) {
        const value = data[(top * size + left) * channels + channel];
        const from = ((row * columns + column) * channels + channel) * filters;
        for (let filter = 0; filter < filters; filter++) sums[filter] += value * kernel.data[from + filter];
      }
    }
  }
  return sums;
}

const paper = document.getElementById('paper');
const seen = document.getElementById('seen');
const answer = document.getElementById('answer');
const bars = [...document.querySelectorAll('#digits li')];
const pen = paper.getContext('2d');
const eye = seen.getContext('2d', { willReadFrequently: true });
/** The strokes drawn so far. Each stroke is a list of [x, y] points, in pixels of the `paper` canvas. */
let strokes = [];

function draw(context, width) {
  context.lineWidth = width;
  context.lineCap = context.lineJoin = 'round';
  for (const [first, ...rest] of strokes) {
    context.beginPath();
    context.moveTo(...first);
    for (const point of rest.length === 0 ? [first] : rest) context.lineTo(...point);
    context.stroke();
  }
}

/** Normalizes the drawing like MNIST: scaled to 20 pixels and centered on its center of mass. */
function scaled() {
  const [xs, ys] = [0, 1].map((axis) => strokes.flat().map((point) => point[axis]));
  const [left, right, top, bottom] = [Math.min(...xs), Math.max(...xs), Math.min(...ys), Math.max(...ys)];
  const thickness = 2.4;
  const scale = (20 - thickness) / Math.max(right - left, bottom - top, paper.width / 8);
  let centre = [(left + right) / 2, (top + bottom) / 2];
  const render = () => {
    eye.setTransform(1, 0, 0, 1, 0, 0);
    eye.fillStyle = '#000';
    eye.fillRect(0, 0, side, side);
    eye.setTransform(scale, 0, 0, scale, side / 2 - centre[0] * scale, side / 2 - centre[1] * scale);
    eye.strokeStyle = '#fff';
    draw(eye, thickness / scale);
    const { data } = eye.getImageData(0, 0, side, side);
    return Float32Array.from({ length: side * side }, (_, at) => data[4 * at] / 255);
  };
  const pixels = render();
  const mass = pixels.reduce((sum, ink) => sum + ink, 0);
  const middle = (of) => pixels.reduce((sum, ink, at) => sum + ink * (of(at) + 0.5), 0) / mass - side / 2;
  centre = [centre[0] + middle((at) => at % side) / scale, centre[1] + middle((at) => Math.floor(at / side)) / scale];
  return render();
}

function show() {
  pen.clearRect(0, 0, paper.width, paper.height);
  pen.strokeStyle = getComputedStyle(paper).color;
  draw(pen, paper.width / 14);
  const isEmpty = strokes.length === 0;
  document.getElementById('recognizer').classList.toggle('empty', isEmpty);
  if (isEmpty) eye.clearRect(0, 0, side, side);
  const probabilities = isEmpty ? Array(10).fill(0) : predict(scaled());
  const best = probabilities.indexOf(Math.max(...probabilities));
  answer.textContent = isEmpty ? '?' : String(best);
  bars.forEach((bar, digit) => {
    bar.style.setProperty('--share', probabilities[digit]);
    bar.classList.toggle('best', !isEmpty && digit === best);
    bar.title = `${digit}: ${Math.round(100 * probabilities[digit])} %`;
  });
}

function pointOf(event) {
  const box = paper.getBoundingClientRect();
  const scale = paper.width / box.width;
  return [(event.clientX - box.left) * scale, (event.clientY - box.top) * scale];
}

paper.addEventListener('pointerdown', (event) => {
  if (event.button !== 0) return;
  paper.setPointerCapture(event.pointerId);
  strokes.push([pointOf(event)]);
  show();
});
paper.addEventListener('pointermove', (event) => {
  if (!paper.hasPointerCapture(event.pointerId)) return;
  const between = event.getCoalescedEvents?.() ?? [];
  strokes.at(-1).push(...(between.length > 0 ? between : [event]).map(pointOf));
  show();
});
document.getElementById('clear').addEventListener('click', () => {
  strokes = [];
  show();
});
matchMedia('(prefers-color-scheme: dark)').addEventListener('change', show);
