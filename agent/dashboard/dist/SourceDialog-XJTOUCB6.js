import{c as o}from"/assets/chunk-GJ3FSDNF.js";import"/assets/chunk-QHA2SVFZ.js";import"/assets/chunk-RGFQZ6SS.js";export{o as SourceDialog};
