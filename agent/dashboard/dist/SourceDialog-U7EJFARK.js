import{c as o}from"/assets/chunk-JUEJ6IMF.js";import"/assets/chunk-P63NSJ2A.js";import"/assets/chunk-35JMBPZM.js";export{o as SourceDialog};
