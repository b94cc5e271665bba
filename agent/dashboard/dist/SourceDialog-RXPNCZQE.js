import{c as o}from"/assets/chunk-DFFTHULU.js";import"/assets/chunk-H53MN3RS.js";export{o as SourceDialog};
