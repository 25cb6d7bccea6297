// Sphinx's default weights, except that Python names rank below headings, and pages for contributors come last.
var Scorer = {
  score: ([page, , , , score]) => (/^(internals|decisions|repository\/(?!java))/.test(page) ? score - 100 : score),
  objNameMatch: 6,
  objPartialMatch: 1,
  objPrio: {},
  objPrioDefault: 0,
  title: 15,
  partialTitle: 7,
  term: 5,
  partialTerm: 2,
};
