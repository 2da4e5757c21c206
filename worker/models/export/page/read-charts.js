// Runs in the report page. Replaces a chart's summary with the value under the pointer.
for (const chart of document.querySelectorAll('.chart')) {
  const plot = chart.querySelector('.plot');
  const cursor = chart.querySelector('.cursor');
  const reading = chart.querySelector('.reading');
  const summary = reading.textContent;
  const points = JSON.parse(chart.querySelector('script').textContent);
  const read = (event) => {
    const box = plot.getBoundingClientRect();
    const at = (event.clientX - box.left) / box.width;
    const [x, text] = points.reduce((best, point) => (Math.abs(point[0] - at) < Math.abs(best[0] - at) ? point : best));
    cursor.style.left = `${100 * x}%`;
    cursor.hidden = false;
    reading.textContent = text;
  };
  plot.addEventListener('pointerdown', read);
  plot.addEventListener('pointermove', read);
  plot.addEventListener('pointerleave', () => {
    cursor.hidden = true;
    reading.textContent = summary;
  });
}
