// The excerpts in search results are fetched, which browsers do not allow from the file system.
if (location.protocol === "file:") DOCUMENTATION_OPTIONS.SHOW_SEARCH_SUMMARY = false;

// The navigation is longer than the screen.
const current = document.querySelector(".sidebar-tree .current-page");
if (current) {
  const top = current.getBoundingClientRect().top - innerHeight / 2;
  document.querySelector(".sidebar-scroll").scrollTo({ top, behavior: "instant" });
}

// Labels each cell with the heading of its column, for the narrow layout in site.css.
for (const cell of document.querySelectorAll("table.docutils td")) {
  const heading = cell.closest("table").rows[0].cells[cell.cellIndex].textContent.trim();
  if (heading) cell.dataset.label = `${heading}: `;
}

// Draws Mermaid diagrams, as GitHub does. The library is large, so only pages with a diagram load it.
const diagrams = document.querySelectorAll(".highlight-mermaid");
if (diagrams.length > 0) {
  const library = document.createElement("script");
  library.src = `${document.documentElement.dataset.content_root}mermaid/dist/mermaid.min.js`;
  library.onload = () => {
    for (const diagram of diagrams) diagram.textContent = diagram.querySelector("pre").textContent;
    mermaid.initialize({ startOnLoad: false, theme: "neutral" });
    mermaid.run({ nodes: diagrams });
  };
  document.head.append(library);
}
