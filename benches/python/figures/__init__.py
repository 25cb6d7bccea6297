"""`benches/figures`: runs the benchmarks whose figures the manual shows, and generates its pages from their results.

`run` writes the results file, with the output of each of the `benchmarks`. `measurements` finds the figures in it, and
`pages` puts them into the templates. The pages depend on nothing but that file and the templates.
"""
