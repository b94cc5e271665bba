function n(t,c){let e=document.createElement("a");e.href=URL.createObjectURL(new Blob([c],{type:"application/octet-stream"})),e.download=t,e.click(),URL.revokeObjectURL(e.href)}export{n as a};
