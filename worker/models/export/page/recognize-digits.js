// Runs in the HTML report. Lets the reader draw a digit on a canvas, and classifies it with the trained network.

const side = 28;
const floats = (base64) => new Float32Array(Uint8Array.from(atob(base64), (byte) => byte.charCodeAt(0)).buffer);
const network = JSON.parse(document.getElementById('network').textContent).map((layer) =>
  'kernel' in layer ? { ...layer, kernel: floats(layer.kernel), bias: floats(layer.bias) } : layer,
);

/** Class probabilities for the digits 0 to 9. `pixels` is 28 × 28 grayscale, from 0 (background) to 1 (ink). */
function predict(pixels) {
  let image = { height: side, width: side, channels: 1, data: pixels };
  for (const layer of network) image = compute[layer.kind](image, layer);
  const largest = Math.max(...image.data);
  const powers = Array.from(image.data, (value) => Math.exp(value - largest));
  const sum = powers.reduce((total, power) => total + power, 0);
  return powers.map((power) => power / sum);
}

const activate = (data, activation) => (activation === 'relu' ? data.map((value) => Math.max(0, value)) : data);

/** Images are channels-last, as in TensorFlow.js. */
const compute = {
  convolution({ height, width, channels, data }, { shape, padding, activation, kernel, bias }) {
    const [rows, columns, , filters] = shape;
    const margin = padding === 'same' ? [(rows - 1) >> 1, (columns - 1) >> 1] : [0, 0];
    const out = padding === 'same' ? [height, width] : [height - rows + 1, width - columns + 1];
    const result = new Float32Array(out[0] * out[1] * filters);
    for (let y = 0; y < out[0]; y++) {
      for (let x = 0; x < out[1]; x++) {
        const to = (y * out[1] + x) * filters;
        result.set(bias, to);
        for (let row = 0; row < rows; row++) {
          for (let column = 0; column < columns; column++) {
            const [top, left] = [y + row - margin[0], x + column - margin[1]];
            if (top < 0 || top >= height || left < 0 || left >= width) continue;
            for (let channel = 0; channel < channels; channel++) {
              const value = data[(top * width + left) * channels + channel];
              if (value === 0) continue; // most pixels are background
              const from = ((row * columns + column) * channels + channel) * filters;
              for (let filter = 0; filter < filters; filter++) result[to + filter] += value * kernel[from + filter];
            }
          }
        }
      }
    }
    return { height: out[0], width: out[1], channels: filters, data: activate(result, activation) };
  },
  maxPooling({ height, width, channels, data }, { size }) {
    const out = [Math.floor(height / size[0]), Math.floor(width / size[1])];
    const result = new Float32Array(out[0] * out[1] * channels).fill(-Infinity);
    for (let y = 0; y < out[0] * size[0]; y++) {
      for (let x = 0; x < out[1] * size[1]; x++) {
        const to = (Math.floor(y / size[0]) * out[1] + Math.floor(x / size[1])) * channels;
        for (let channel = 0; channel < channels; channel++) {
          const value = data[(y * width + x) * channels + channel];
          result[to + channel] = Math.max(result[to + channel], value);
        }
      }
    }
    return { height: out[0], width: out[1], channels, data: result };
  },
  flatten: (image) => image,
  dense({ data }, { shape, activation, kernel, bias }) {
    const [, units] = shape;
    const result = Float32Array.from(bias);
    data.forEach((value, input) => {
      for (let unit = 0; unit < units; unit++) result[unit] += value * kernel[input * units + unit];
    });
    return { height: 1, width: 1, channels: units, data: activate(result, activation) };
  },
};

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
