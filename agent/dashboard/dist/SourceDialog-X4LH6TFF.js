import{c as o}from"/assets/chunk-MX4A32GE.js";import"/assets/chunk-K5FMZBZN.js";import"/assets/chunk-2KPWS3MU.js";export{o as SourceDialog};
