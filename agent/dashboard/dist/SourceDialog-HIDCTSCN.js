import{f as o}from"/assets/chunk-YPVZB6KH.js";import"/assets/chunk-A5NRXH6Q.js";import"/assets/chunk-43UELSUJ.js";import"/assets/chunk-MTKUYUWZ.js";export{o as SourceDialog};
